-- Partitions are neither created nor dropped while that would stop logical replication, or make other statements wait behind a long
-- transaction. Without its day's partition, a job goes to the default one. Old jobs are then deleted row by row.

-- Returns whether this database publishes the partitioned tables, or subscribes to them. Logical replication does not copy DDL. A
-- subscriber stops at a row for a partition that it lacks, and at a row that `retire` moves out of a partition that it still has.
create function relet.is_replicated() returns boolean language sql stable set search_path = pg_catalog, pg_temp as $$
    select exists (
        select 1 from pg_class c join pg_namespace n on n.oid = c.relnamespace
        where c.oid = any(array['relet.job', 'relet.job_other', 'relet.finished', 'relet.finished_other']::regclass[])
          and ((n.nspname, c.relname) in (select p.schemaname, p.tablename from pg_publication_tables p)
               or c.oid in (select s.srrelid from pg_subscription_rel s)))
$$;

-- Waits up to a second for the transactions that now hold a lock on one of the tables, and returns whether all of them have ended.
-- It requests no lock, because every later statement would queue behind the request. NOWAIT is no alternative: on a busy database,
-- some short transaction always holds a lock.
create function relet.await_lock_holders(tables regclass[]) returns boolean language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    deadline timestamptz := clock_timestamp() + interval '1 second';
    holders text[];
begin
    loop
        holders := array(
            select l.virtualtransaction from pg_locks l
            where l.relation = any(tables) and l.pid is distinct from pg_backend_pid()
              and l.database = (select d.oid from pg_database d where d.datname = current_database())
              and (holders is null or l.virtualtransaction = any(holders)));
        exit when cardinality(holders) = 0 or clock_timestamp() > deadline;
        perform pg_sleep(0.05);
    end loop;
    return cardinality(holders) = 0;
end $$;
-- The functions below may have another owner than these, and a database's default privileges may not include this grant.
grant execute on function relet.is_replicated(), relet.await_lock_holders(regclass[]) to public;

-- Creates the missing daily partitions, and returns how many it created. Attaching a partition locks the default one exclusively.
create or replace function relet.ensure_partitions(days integer default 3, older_us bigint default 86400000000) returns integer language plpgsql
    security definer set search_path = pg_catalog, pg_temp as $$
declare
    day bigint;
    part text;
    kind text;
    made integer := 0;
    defaults regclass[] := array['relet.job_other', 'relet.finished_other'];
    checked boolean := false;
begin
    perform relet.require_privilege('relet.job', 'delete');
    -- A concurrent call waits here, and then finds the partitions that this call has created.
    perform pg_advisory_xact_lock(hashtext('relet partitions'), 'relet.job'::regclass::integer);
    for i in -1 .. days loop
        day := relet.now_us() + i * 86400000000;
        continue when relet.day_id(day + 86400000000) <= relet.day_id(relet.now_us() - older_us);
        foreach kind in array array['job', 'finished'] loop
            part := kind || to_char(to_timestamp(day / 1000000) at time zone 'UTC', '_YYYYMMDD');
            continue when to_regclass('relet.' || part) is not null;
            if not checked and (relet.is_replicated() or not relet.await_lock_holders(defaults)) then
                return 0;
            end if;
            checked := true;
            begin
                execute format('create table relet.%I (like relet.%I including defaults)', part, kind);
                execute format('alter table relet.%I attach partition relet.%I for values from (%L) to (%L)',
                               kind, part, relet.day_id(day), relet.day_id(day + 86400000000));
                made := made + 1;
            exception when check_violation then null;
            end;
        end loop;
    end loop;
    return made;
end $$;

-- Drops the oldest expired day that has at most `most` jobs to keep, and returns how many jobs it deleted.
create or replace function relet.retire(older_us bigint, most integer) returns bigint language plpgsql
    security definer set search_path = pg_catalog, pg_temp
    set enable_seqscan = on set enable_sort = on set enable_hashjoin = on set plan_cache_mode = auto as $$
declare
    since bigint := relet.now_us() - older_us;
    day text;
    low uuid;
    high uuid;
    total bigint;
    kept uuid[];
    fits boolean := false;
begin
    perform relet.require_privilege('relet.job', 'delete');
    perform relet.require_privilege('relet.finished', 'delete');
    for day in select right(c.relname, 8) from pg_inherits i join pg_class c on c.oid = i.inhrelid
               where i.inhparent = 'relet.job'::regclass and c.relname ~ '^job_[0-9]{8}$' order by 1 loop
        low := relet.day_id(extract(epoch from to_date(day, 'YYYYMMDD'))::bigint * 1000000);
        high := relet.day_id((extract(epoch from to_date(day, 'YYYYMMDD'))::bigint + 86400) * 1000000);
        if high > relet.day_id(since) or not pg_try_advisory_xact_lock(hashtext('relet retire'), 'relet.job'::regclass::integer) then
            return null;
        end if;
        fits := (select count(*) from (select relet.staying(low, high, since) limit most + 1) s) <= most;
        exit when fits;
    end loop;
    if not fits or relet.is_replicated() then
        return null;
    end if;
    execute format('select count(*) from relet.%I', 'job_' || day) into total;
    if not relet.await_lock_holders(array['relet.job', 'relet.finished']::regclass[]) then
        return null;
    end if;
    perform set_config('lock_timeout', '1000', true);
    lock table relet.job, relet.finished in access exclusive mode;
    kept := array(select relet.staying(low, high, since));
    execute format('alter table relet.job detach partition relet.%I', 'job_' || day);
    execute format('alter table relet.finished detach partition relet.%I', 'finished_' || day);
    execute format('insert into relet.job select * from relet.%I where id = any($1)', 'job_' || day) using kept;
    execute format('insert into relet.finished_other select * from relet.%I where job_id = any($1)', 'finished_' || day) using kept;
    execute format('drop table relet.%I, relet.%I', 'job_' || day, 'finished_' || day);
    insert into relet.retired values (low, high) on conflict do nothing;
    return total - cardinality(kept);
end $$;
