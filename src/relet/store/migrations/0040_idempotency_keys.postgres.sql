-- Adds the idempotency keys of enqueues. Older workers do not read them.

-- The idempotency keys of enqueues. A row is deleted with its job.
create table relet.idempotency_key (
    key text collate "C" not null primary key,  -- A hash of the task's name and the caller's key.
    job_id uuid not null
);
create index idempotency_key_job on relet.idempotency_key (job_id);

-- The roles that have privileges on jobs get the same ones on the new table.
do $$
declare
    granted record;
begin
    for granted in
        select a.privilege_type, case a.grantee when 0 then 'public' else a.grantee::regrole::text end as role
        from pg_class c cross join aclexplode(c.relacl) a where c.oid = 'relet.job'::regclass
    loop
        execute format('grant %s on table relet.idempotency_key to %s', granted.privilege_type, granted.role);
    end loop;
end $$;

create or replace function relet.sweep_retired(most integer) returns bigint language plpgsql
    security definer set search_path = pg_catalog, pg_temp as $$
declare
    gone relet.retired;
    kind text;
    owner text;
    part bigint;
    total bigint := 0;
    more boolean := false;
begin
    perform relet.require_privilege('relet.job', 'delete');
    perform relet.require_privilege('relet.finished', 'delete');
    select * into gone from relet.retired order by low limit 1 for update skip locked;
    if not found then
        return 0;
    end if;
    foreach kind in array array['attempt', 'log_line', 'usage', 'control', 'edge', 'step', 'flow', 'idempotency_key'] loop
        owner := case kind when 'edge' then 'child_id' else 'job_id' end;
        execute format('delete from relet.%I where ctid = any(array(select h.ctid from relet.%I h where h.%I >= $1 and h.%I < $2
                        and not exists (select 1 from relet.job j where j.id = h.%I) limit $3))', kind, kind, owner, owner, owner)
        using gone.low, gone.high, most;
        get diagnostics part = row_count;
        total := total + part;
        more := more or part = most;
    end loop;
    if not more then
        delete from relet.retired where low = gone.low;
    end if;
    return total;
end $$;
