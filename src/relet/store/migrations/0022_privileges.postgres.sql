-- No function lets a role do more than its table privileges allow. PostgreSQL lets every role execute a new function, so a
-- `security definer` function must check its caller. See store/postgres/DESIGN.md.

-- Raises an error unless the calling role has one of the comma-separated privileges on the table. Every `security definer`
-- function calls this first. There `current_user` is the owner, so the caller is the role of SET ROLE, or else the session's user.
create function relet.require_privilege(on_table regclass, privileges text) returns void language plpgsql
    set search_path = pg_catalog, pg_temp as $$
declare
    caller name := coalesce(nullif(current_setting('role'), 'none'), session_user);
begin
    -- ANALYZE, autovacuum and REFRESH MATERIALIZED VIEW run a table owner's code in another role's session, so the session does
    -- not identify the caller. PostgreSQL refuses UNLISTEN in these operations. Elsewhere it has no effect on this unused channel.
    unlisten "privilege check";
    if not has_table_privilege(caller, on_table, privileges) then
        raise insufficient_privilege using message = format(
            'permission denied: role %I needs the privilege %s on table %s to call this function', caller, privileges, on_table);
    end if;
end $$;
-- The functions below may have another owner than this one, and a database's default privileges may not include this grant.
grant execute on function relet.require_privilege(regclass, text) to public;

-- The webhook triggers only read and insert rows, which the role that fires them may do itself. With the owner's privileges, any
-- role could attach them to a temporary table and forge events.
alter function relet.tell_finished() security invoker;
alter function relet.tell_dead() security invoker;
alter function relet.tell_attempt() security invoker;
alter function relet.tell_queue() security invoker;
alter function relet.tell_schedule() security invoker;
alter function relet.tell_breaker() security invoker;
alter function relet.tell_health() security invoker;

-- The remaining functions keep the owner's privileges. Only their calls of `require_privilege` are new.

-- Creates the missing daily partitions, and returns how many it created.
create or replace function relet.ensure_partitions(days integer default 3, older_us bigint default 86400000000) returns integer language plpgsql
    security definer set search_path = pg_catalog, pg_temp as $$
declare
    day bigint;
    part text;
    kind text;
    made integer := 0;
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
    if not fits then
        return null;
    end if;
    execute format('select count(*) from relet.%I', 'job_' || day) into total;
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

-- Deletes up to `most` rows from each history table for the jobs of a dropped day, and returns how many it deleted.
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
    foreach kind in array array['attempt', 'log_line', 'usage', 'control', 'edge', 'step', 'flow'] loop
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

-- Enables the webhook triggers if a webhook is active, and disables them otherwise.
create or replace function relet.listen_out() returns void language plpgsql
    security definer set search_path = pg_catalog, pg_temp as $$
declare
    wanted boolean := exists (select 1 from relet.webhook w where w.active = 1);
    found record;
begin
    perform relet.require_privilege('relet.webhook', 'insert, update, delete');
    if wanted = (select t.tgenabled <> 'D' from pg_trigger t where t.tgrelid = 'relet.finished'::regclass and t.tgname = 'tell') then
        return;
    end if;
    perform set_config('lock_timeout', '1000', true);
    lock table relet.attempt, relet.dead, relet.finished, relet.queue, relet.schedule, relet.breaker, relet.health_change in share row exclusive mode;
    for found in
        select t.tgrelid::regclass as place, t.tgname as tell from pg_trigger t
        where t.tgname in ('tell', 'tell_new') and t.tgrelid = any(array[
            'relet.attempt', 'relet.dead', 'relet.finished', 'relet.queue', 'relet.schedule', 'relet.breaker', 'relet.health_change']::regclass[])
    loop
        execute format('alter table only %s %s trigger %I', found.place, case when wanted then 'enable' else 'disable' end, found.tell);
    end loop;
end $$;
