-- The inbox lets any SQL client enqueue a job. A worker replaces each row by a job. See docs/how-to/enqueue-by-sql.md.

-- `args` and `options` are text, so that every driver can write them and invalid JSON becomes a dead letter. An identity
-- column and defaults without Relet's functions mean that a producer needs no privilege except `insert`.
-- A worker sets `closed_queue` if the row's queue refuses new jobs. The row then waits until that queue is open.
create table relet.inbox (
    id bigint generated always as identity primary key,
    task text collate "C" not null,
    args text,
    options text,
    created_at bigint not null default (extract(epoch from clock_timestamp()) * 1000000)::bigint,
    closed_queue text collate "C" not null default ''
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);
create index inbox_groups on relet.inbox (closed_queue, task, id);

-- Every worker reads the new table, so the roles that have privileges on the table of jobs get the same ones here.
do $$
declare
    granted record;
begin
    for granted in
        select a.privilege_type, case a.grantee when 0 then 'public' else a.grantee::regrole::text end as role
        from pg_class c cross join aclexplode(c.relacl) a where c.oid = 'relet.job'::regclass
    loop
        execute format('grant %s on table relet.inbox to %s', granted.privilege_type, granted.role);
    end loop;
end $$;
