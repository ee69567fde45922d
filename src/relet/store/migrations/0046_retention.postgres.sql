-- Records each worker's retention, which older workers ignore, and makes the upkeep of partitions cheaper.

lock table relet.session in access exclusive mode;

-- The worker's `keep_…` settings as JSON. Null for older workers, and once they have lapsed.
alter table relet.session add column retention text;

-- Creates the missing daily partitions (job_YYYYMMDD and finished_YYYYMMDD) from yesterday until `days` ahead, and
-- returns how many it created. A day gets both or neither. Attaching a partition locks the default one exclusively.
create or replace function relet.ensure_partitions(days integer default 3, older_us bigint default 86400000000) returns integer language plpgsql
    security definer set search_path = pg_catalog, pg_temp as $$
declare
    low uuid;
    high uuid;
    suffix text;
    kind text;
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
            end loop;
            made := made + cardinality(missing);
        exception when check_violation then null;
        end;
    end loop;
    return made;
end $$;

-- Returns the jobs in a range of ids that must be kept when their day is dropped: unfinished jobs, dead jobs, jobs that
-- finished after `since`, and jobs that another job still needs. The last part is the rule `needed_by` of
-- `sql/deletion.sql`, applied to a whole range. No job is in two parts, so a caller with a limit can stop early.
create or replace function relet.staying(low uuid, high uuid, since bigint) returns setof uuid language sql stable as $$
    select job_id from relet.waiting where job_id >= low and job_id < high
    union all select job_id from relet.scheduled where job_id >= low and job_id < high
    union all select job_id from relet.ready where job_id >= low and job_id < high
    union all select job_id from relet.running where job_id >= low and job_id < high
    union all select job_id from relet.dead where job_id >= low and job_id < high
    union all select job_id from relet.finished where job_id >= low and job_id < high and finished_at >= since
    union all select distinct n.job_id from (
        select e.parent_id, e.child_id from relet.edge e where e.place >= 0
        union all
        select e.parent_id, e.child_id from relet.unique_key k join relet.edge e on e.child_id = k.job_id
        where not exists (select 1 from relet.flow r where r.job_id = e.child_id)
          and exists (select 1 from relet.step s where s.job_id = e.parent_id and s.name >= '$each:' and s.name < '$each;')
        union all
        select m.job_id, e.child_id from relet.member m join relet.edge e on e.parent_id = m.batch_id
        union all
        select s.child_id, s.job_id from relet.step s where s.state = 'open' and s.child_id is not null
    ) n(job_id, reader_id)
    where n.job_id >= low and n.job_id < high
      and exists (select 1 from relet.finished f where f.job_id = n.job_id and f.finished_at < since)
      and exists (select 1 from relet.job j where j.id = n.reader_id)
      and not exists (select 1 from relet.finished f where f.job_id = n.reader_id)
$$;

-- Drops a partition of a day before `high` that is empty and has no twin, and returns whether there was one. Earlier
-- versions could create half of a pair. Its rows are deleted one by one.
create function relet.drop_half_day(high uuid) returns boolean language plpgsql set search_path = pg_catalog, pg_temp as $$
declare
    half regclass;
    is_used boolean;
begin
    for half in select min(c.oid) from pg_inherits i join pg_class c on c.oid = i.inhrelid
                where i.inhparent in ('relet.job'::regclass, 'relet.finished'::regclass) and c.relname ~ '_[0-9]{8}$'
                group by right(c.relname, 8)
                having count(*) = 1 and relet.day_id(extract(epoch from to_date(right(c.relname, 8), 'YYYYMMDD'))::bigint * 1000000) < high loop
        execute format('select exists (select 1 from %s)', half) into is_used;
        continue when is_used;
        if relet.is_replicated() or not relet.await_lock_holders(array['relet.job', 'relet.finished']::regclass[]) then
            return false;
        end if;
        perform set_config('lock_timeout', '1000', true);
        lock table relet.job, relet.finished in access exclusive mode;
        execute format('select exists (select 1 from %s)', half) into is_used;
        if not is_used then
            execute format('drop table %s', half);
        end if;
        return not is_used;
    end loop;
    return false;
end $$;
-- `retire` may have another owner, and a database's default privileges may not include this grant.
grant execute on function relet.drop_half_day(uuid) to public;

-- Drops the oldest expired day that has at most `most` jobs to keep, and moves those to the default partitions. Returns
-- how many jobs it deleted, or null if it dropped no day.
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
    if not pg_try_advisory_xact_lock(hashtext('relet retire'), 'relet.job'::regclass::integer) then
        return null;
    end if;
    for day in select right(c.relname, 8) from pg_inherits i join pg_class c on c.oid = i.inhrelid
               where i.inhparent in ('relet.job'::regclass, 'relet.finished'::regclass) and c.relname ~ '_[0-9]{8}$'
               group by 1 having count(*) = 2 order by 1 loop
        low := relet.day_id(extract(epoch from to_date(day, 'YYYYMMDD'))::bigint * 1000000);
        high := relet.day_id((extract(epoch from to_date(day, 'YYYYMMDD'))::bigint + 86400) * 1000000);
        exit when high > relet.day_id(since);
        -- A day that had too many jobs to keep is counted again after ten minutes, by one worker on behalf of all.
        continue when exists (select 1 from relet.done_last d where d.what = 'counted ' || day and relet.now_us() - d.at between 0 and 600000000);
        fits := (select count(*) from (select relet.staying(low, high, since) limit most + 1) s) <= most;
        exit when fits;
        insert into relet.done_last values ('counted ' || day, relet.now_us()) on conflict (what) do update set at = excluded.at;
    end loop;
    if not fits then
        return case when relet.drop_half_day(relet.day_id(since)) then 0 end;
    end if;
    if relet.is_replicated() then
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
    delete from relet.done_last where what = 'counted ' || day;
    insert into relet.retired values (low, high) on conflict do nothing;
    return total - cardinality(kept);
end $$;
