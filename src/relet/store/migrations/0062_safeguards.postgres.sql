-- Stores what limits, budgets, encryption and webhooks need to stay safe. Older workers do not read these columns.

lock table relet.limit_rule, relet.budget, relet.budget_use, relet.delivery, relet.origin in access exclusive mode;

alter table relet.limit_rule add column declared text;
alter table relet.budget add column declared text;
alter table relet.budget_use add column unpriced_model text;
alter table relet.delivery add column is_orphaned integer not null default 0;
alter table relet.origin add column encrypted_at bigint;
alter table relet.origin add column outbox_seen_at bigint;

-- Closes each new partition to the roles of Supabase's Data API.
create or replace function relet.ensure_partitions(days integer default 3, older_us bigint default 86400000000) returns integer language plpgsql
    security definer set search_path = pg_catalog, pg_temp as $$
declare
    low uuid;
    high uuid;
    suffix text;
    kind text;
    public_role text;
    missing text[];
    made integer := 0;
    defaults regclass[] := array['relet.job_other', 'relet.finished_other'];
    checked boolean := false;
    now_us bigint := relet.now_us();
begin
    perform relet.require_privilege('relet.job', 'delete');
    -- A concurrent call waits here, and then finds the partitions that this call has created.
    perform pg_advisory_xact_lock(hashtext('relet partitions'), 'relet.job'::regclass::integer);
    for i in -1 .. days loop
        low := relet.day_id(now_us + i * 86400000000);
        high := relet.day_id(now_us + (i + 1) * 86400000000);
        continue when high <= relet.day_id(now_us - older_us);
        suffix := to_char(to_timestamp(now_us / 1000000 + i * 86400) at time zone 'UTC', '_YYYYMMDD');
        missing := array(select k from unnest(array['job', 'finished']) k where to_regclass('relet.' || k || suffix) is null);
        -- A day with rows in a default partition cannot be attached. Trying would scan that partition under its lock.
        continue when cardinality(missing) = 0;
        continue when (select j.id from relet.job_other j where j.id >= low order by j.id limit 1) < high
                   or (select f.job_id from relet.finished_other f where f.job_id >= low order by f.job_id limit 1) < high;
        if not checked and (relet.is_replicated() or not relet.await_lock_holders(defaults)) then
            return 0;
        end if;
        checked := true;
        begin
            foreach kind in array missing loop
                execute format('create table relet.%I (like relet.%I including defaults)', kind || suffix, kind);
                execute format('alter table relet.%I attach partition relet.%I for values from (%L) to (%L)',
                               kind, kind || suffix, low, high);
                -- Supabase's default privileges grant each new table to the roles of its Data API.
                for public_role in select r.rolname from pg_roles r
                                   where r.rolname in ('anon', 'authenticated') and r.rolname <> current_user loop
                    execute format('revoke all on relet.%I from %I', kind || suffix, public_role);
                end loop;
            end loop;
            made := made + cardinality(missing);
        exception when check_violation then null;
        end;
    end loop;
    return made;
end $$;
