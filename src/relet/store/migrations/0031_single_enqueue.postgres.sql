-- Moves notifications out of concurrent commits, and adds a function that enqueues one job in one round trip.

-- Return whether another open transaction has also called this function. Each caller holds a shared advisory lock
-- until it ends, so only a caller that is alone can briefly take the lock exclusively. This never waits.
--
-- The exclusive lock belongs to the session, because only such a lock can be released early. One expression takes and
-- releases it, so that no cancellation can come in between, and a pooler never passes it on to another client.
--
-- A session remembers a positive answer for a second. Busy producers share their disk writes and so finish together,
-- and the first one to continue would otherwise seem to be alone.
create function relet.others_notify() returns boolean language plpgsql as $$
declare
    lock_class constant integer := 1919249509;  -- "rele" in ASCII
    now_at bigint := relet.now_us();
    alone boolean := case when not pg_try_advisory_xact_lock_shared(lock_class, 1) then false
                          when pg_try_advisory_lock(lock_class, 1) then pg_advisory_unlock(lock_class, 1)
                          else false end;
    seen_at text := case when alone then nullif(current_setting('relet_wake.others_seen_at', true), '')
                         else set_config('relet_wake.others_seen_at', now_at::text, false) end;
begin
    return coalesce(abs(now_at - seen_at::bigint) < 1000000, false);
end $$;

-- Have a notification sent once this transaction has committed.
--
-- PostgreSQL commits the transactions that notify one at a time, including their waits for the disk. So if several
-- are open, the notification goes back to the client, which sends it after its commit. A client offers that by calling
-- `hold_notifications`, or by setting `relet_wake.by_notice`. Other clients, such as older versions, notify in the commit.
create function relet.wake(channel text, payload text) returns void language plpgsql as $$
declare
    held text := current_setting('relet_wake.held', true);
    concurrent boolean := relet.others_notify();
begin
    if concurrent and held <> '' then
        held := set_config('relet_wake.held', (held::jsonb || jsonb_build_array(array[channel, payload]))::text, true);
    elsif concurrent and current_setting('relet_wake.by_notice', true) = 'on' then
        raise info using errcode = 'RL001', message = jsonb_build_array(array[channel, payload])::text;
    elsif relet.may_ring() then
        perform pg_notify(channel, payload);
    end if;
end $$;

-- Let `wake` hold notifications back until `take_notifications` is called. The result is always true.
create function relet.hold_notifications() returns boolean language sql volatile
    as $$ select set_config('relet_wake.held', '[]', true) is not null $$;

-- Stop holding notifications back. Return them as a JSON list of channels and payloads, or null if there are none.
create function relet.take_notifications() returns text language plpgsql as $$
declare
    held text := current_setting('relet_wake.held', true);
begin
    perform set_config('relet_wake.held', '', true);
    return nullif(held, '[]');
end $$;

-- The next two functions choose the same workers as before, and now notify them through `wake`.
create or replace function relet.ring() returns trigger language plpgsql as $$
declare
    pairs text[] := array(
        select case when (s.queues = '[]' or s.queues::jsonb ?| array[f.queue, '*']) and s.tasks::jsonb ? f.task then s.id::text end
        from relet.session s cross join (select queue, task from fresh limit 4) f
        where s.asleep = 1 and s.ended_at is null and s.lease_until > relet.lease_clock() limit 4);
    start uuid;
    everybody boolean := false;
    woken text := array_to_string(pairs, ' ');
begin
    if cardinality(pairs) = 4 then
        start := gen_random_uuid();
        with sleeper as materialized (
            (select s.id, s.queues, s.tasks from relet.session s
             where s.asleep = 1 and s.ended_at is null and s.id >= start and s.lease_until > relet.lease_clock()
             order by s.id limit 64)
            union all
            (select s.id, s.queues, s.tasks from relet.session s
             where s.asleep = 1 and s.ended_at is null and s.id < start and s.lease_until > relet.lease_clock()
             order by s.id limit 64)),
        kind as materialized (
            select f.queue, f.task, count(*) as jobs from (select queue, task from fresh limit 1000) f group by f.queue, f.task)
        select count(distinct (k.queue, k.task)) > 8 or max(k.jobs) > 6, string_agg(distinct s.id::text, ' ')
        into everybody, woken
        from kind k cross join lateral (
            select s.id from sleeper s
            where (s.queues = '[]' or s.queues::jsonb ?| array[k.queue, '*']) and s.tasks::jsonb ? k.task
            limit least(k.jobs + 2, 9)) s;
    end if;
    if woken <> '' then
        perform relet.wake('relet_' || tg_table_schema, case when everybody then '' else replace(woken, '-', '') end);
    end if;
    return null;
end $$;

create or replace function relet.ring_queue(served text) returns void language plpgsql as $$
declare
    woken text;
begin
    select string_agg(replace(s.id::text, '-', ''), ' ') into woken from (
        select s.id from relet.session s
        where s.asleep = 1 and s.ended_at is null and s.lease_until > relet.lease_clock()
          and (s.queues = '[]' or s.queues::jsonb ?| array[served, '*'])
        order by s.id limit 64) s;
    if woken is not null then
        perform relet.wake('relet_' || (select n.nspname from pg_class c join pg_namespace n on n.oid = c.relnamespace
                                        where c.oid = 'relet.session'::regclass), woken);
    end if;
end $$;

-- Lock the keyed limits of a new job, and check whether they admit it. `limits` lists them in lock order, each as
-- [name, key, units, concurrency if the limit has no stored rule]. `place` is the job's position among waiting jobs.
--
-- This decides only the two clear cases. The job is admitted if all limits have room even when every stored rate
-- counter still counts. It waits for a limit (`blocker`) that is full or has an earlier waiting job, because the end
-- or the admission of another job then checks that limit again. Otherwise `decided` is false.
create function relet.check_limits(limits jsonb, place bigint, out decided boolean, out blocker jsonb)
language plpgsql as $$
declare
    asked jsonb;
    usage record;
begin
    decided := false;
    -- Jobs that still await their admission come first.
    if exists (select 1 from relet.waiting w where w.told = 0) or exists (select 1 from relet.slot s where s.epoch < 0) then
        return;
    end if;
    for n in 0 .. jsonb_array_length(limits) - 1 loop
        perform from relet.limit_rule r where r.name = limits -> n ->> 0 for key share;
        if not found and limits -> n ->> 3 is null then
            return;
        end if;
    end loop;
    for n in 0 .. jsonb_array_length(limits) - 1 loop
        asked := limits -> n;
        loop
            perform from relet.gate g where g.limit_name = asked ->> 0 and g.key = asked ->> 1 for update;
            exit when found;
            insert into relet.gate (limit_name, key) values (asked ->> 0, asked ->> 1) on conflict do nothing;
            exit when found;
        end loop;
        select s.units, r.rates::jsonb, greatest(r.paused_until, g.paused_until) > relet.now_us() as paused,
               s.slots >= case when r.name is null then (asked ->> 3)::bigint else r.concurrency end as is_full,
               (select w.line_place from relet.waiting w where w.limit_name = g.limit_name and w.limit_key = g.key
                order by w.line_place limit 1) as first_place
        into usage
        from relet.gate g left join relet.limit_rule r on r.name = g.limit_name
        cross join lateral (
            select count(*) as slots, coalesce(sum(s.units), 0) as units from relet.slot s
            where s.limit_name = g.limit_name and s.key = g.key) s
        where g.limit_name = asked ->> 0 and g.key = asked ->> 1;
        if usage.first_place < place or usage.is_full then
            decided := true;
            blocker := asked;
            return;
        elsif usage.paused or usage.first_place is not null then
            return;
        elsif usage.rates <> '[]' then
            perform from jsonb_array_elements(usage.rates) rate
            where (rate ->> 0)::bigint < (asked ->> 2)::bigint + usage.units + (
                select coalesce(sum(t.units), 0) from relet.tally t
                where t.limit_name = asked ->> 0 and t.key = asked ->> 1 and t.window_us = (rate ->> 1)::bigint);
            if found then
                return;
            end if;
        end if;
    end loop;
    decided := true;
end $$;

-- Enqueue one job, which may have a due time, a unique key and keyed limits. `outcome` is one of:
--
--   created     The job is written.
--   unresolved  The job is written, and the next dependency resolution checks its limits.
--   duplicate   The job `holder` has the unique key, is not being cancelled and waits for no parent. Nothing is written.
--   declined    Nothing is written, and the caller must use the general statements.
--   cancelled   Nothing is written, because the statement was cancelled or has reached its `statement_timeout`.
--
-- An error or a long wait for a lock also declines, so the caller's transaction stays usable without a savepoint of its
-- own. The general statements then wait as long as the caller allows, and raise the error.
--
-- `admit` is false in a transaction that may stay open, which must not lock a limit. With `hold`, the caller sends the
-- returned `notifications` after its commit.
create function relet.enqueue_single(
    new_id uuid, task text, queue text, priority bigint, args text, options text, needs text, trace text, flags bigint,
    run_at bigint, delay_us bigint, unique_key text, limits jsonb, head_start_us bigint, admit boolean, hold boolean,
    out outcome text, out holder uuid, out holder_options text, out notifications text)
language plpgsql set lock_timeout = 200 set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_generic_plan as $$
declare
    now_at bigint := relet.now_us();
    due_at bigint := coalesce(run_at, now_at + delay_us);
    decided boolean := limits is null;
    blocker jsonb;
begin
    outcome := 'declined';
    perform from relet.queue q
    where q.name = queue and (q.closed_at is not null and (q.reopen_at is null or q.reopen_at > now_at) or q.fair = 1);
    if found then
        return;
    end if;

    if unique_key is not null then
        insert into relet.unique_key as k (scope, key, job_id)
        select task, unique_key, new_id
        where not exists (select 1 from relet.unique_key n where n.scope = task and n.key > unique_key and n.key < unique_key || ' ')
        on conflict do nothing;
        if not found then
            select k.job_id, (select j.options from relet.job j where j.id = k.job_id) into holder, holder_options
            from (select k.job_id, k.key from relet.unique_key k
                  where k.scope = task and k.key >= unique_key and k.key < unique_key || ' ' order by k.key desc limit 1) k
            where k.key = unique_key
              and not exists (select 1 from relet.job j where j.id = new_id)
              and not exists (select 1 from relet.control c where c.job_id = k.job_id and c.verb = 'cancel' offset 0)
              and not exists (select 1 from relet.waiting w where w.job_id = k.job_id and w.edges > 0 offset 0);
            if found then
                -- Make the commit wait for the synchronous standby, which may not have the holder yet.
                perform pg_logical_emit_message(true, 'relet', '') where current_setting('synchronous_standby_names') <> '';
                outcome := 'duplicate';
            end if;
            return;
        end if;
    end if;

    insert into relet.job (id, task, queue, priority, args, options, needs, created_at, trace)
    values (new_id, task, queue, priority, args, options, needs, now_at, trace);
    outcome := 'created';
    if due_at > now_at then
        insert into relet.scheduled (job_id, run_at, queue, rank, task, needs, flags, epoch, attempt, crashes, suspicions, releases)
        values (new_id, due_at, queue, -priority, task, needs, flags, 0, 0, 0, 0, 0);
        return;
    end if;

    if limits is not null and admit then
        select c.decided, c.blocker into decided, blocker from relet.check_limits(limits, now_at - head_start_us) c;
    end if;
    if not decided or blocker is not null then
        insert into relet.waiting (job_id, run_at, queue, rank, task, needs, flags, epoch, attempt, crashes, suspicions, releases,
                                   edges, told, since, limit_name, limit_key, line_place)
        values (new_id, run_at, queue, -priority, task, needs, flags, 0, 0, 0, 0, 0,
                0, decided::int, now_at, blocker ->> 0, blocker ->> 1, case when decided then now_at - head_start_us end);
        outcome := case when decided then 'created' else 'unresolved' end;
        return;
    elsif limits is not null then
        insert into relet.slot (limit_name, key, job_id, units, epoch)
        select l ->> 0, l ->> 1, new_id, (l ->> 2)::bigint, 0 from jsonb_array_elements(limits) l;
    end if;

    if hold then
        perform relet.hold_notifications();
    end if;
    insert into relet.ready (queue, rank, seq, job_id, task, needs, flags, epoch, attempt, crashes, suspicions, releases, ready_at, args)
    values (queue, -priority, relet.next_seq(), new_id, task, needs, flags, 0, 0, 0, 0, 0, now_at, relet.copy_of(args, options, needs));
    if hold then
        notifications := relet.take_notifications();
    end if;
exception
    when query_canceled then
        outcome := 'cancelled';
    when others then
        outcome := 'declined';
end $$;

-- These functions run with their caller's privileges. A database's default privileges may not include this grant.
grant execute on function relet.others_notify, relet.wake, relet.hold_notifications, relet.take_notifications,
    relet.check_limits, relet.enqueue_single to public;
