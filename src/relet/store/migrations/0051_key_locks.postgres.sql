-- Lock a unique key before a job with that key is created or changed.

-- Return the keys whose `if_free` is 1, and which a job or its next run holds.
create function relet.held_unique_keys(tasks text[], keys text[], if_free bigint[])
returns table (held_task text, held_key text)
language sql stable as $$
    select e.task, e.key from unnest(tasks, keys, if_free) e(task, key, asked)
    cross join lateral (
        select 1 from relet.unique_key k where k.scope = e.task and k.key >= e.key and k.key < e.key || ' ' limit 1) k
    where e.asked = 1
$$;

-- Delete the rows that lock unique keys, for a producer that lacks the privilege `delete`. No other row is touched.
create function relet.delete_key_locks(lock_rows tid[]) returns void language plpgsql
    security definer set search_path = pg_catalog, pg_temp as $$
begin
    perform relet.require_privilege('relet.unique_key', 'insert');
    delete from relet.unique_key k where k.ctid = any(lock_rows) and right(k.scope, 1) = chr(31);
end $$;

-- Lock unique keys in the given order, until the transaction ends. If a job holds any key whose `if_free` is 1, lock
-- nothing and return those keys.
--
-- The lock is a row of `unique_key` that is inserted and deleted again, under a scope that no task has. Another insert of
-- that row waits for this transaction. A rollback to before the insert releases the lock.
create function relet.lock_unique_keys(tasks text[], keys text[], if_free bigint[])
returns table (held_task text, held_key text)
language plpgsql set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_generic_plan as $$
declare
    sees_commits boolean := current_setting('transaction_isolation') = 'read committed';
    has_held_keys boolean := false;
    lock_rows tid[];
begin
    if sees_commits and cardinality(keys) > 10 then
        return query select * from relet.held_unique_keys(tasks, keys, if_free);
        has_held_keys := found;
    else
        -- Trying to take a key costs more than reading it, but sees past an old snapshot. A duplicate of an uncommitted
        -- job then also waits only for that job, and not for the other calls that are in line for the lock.
        for held_task, held_key in select e.task, e.key from unnest(tasks, keys, if_free) e(task, key, asked) where e.asked = 1 loop
            begin
                insert into relet.unique_key (scope, key, job_id)
                select held_task, held_key, gen_random_uuid()
                where not exists (
                    select 1 from relet.unique_key n where n.scope = held_task and n.key > held_key and n.key < held_key || ' ')
                on conflict do nothing;
                if found then
                    raise sqlstate 'RLKEY';
                end if;
                has_held_keys := true;
                return next;
            exception when sqlstate 'RLKEY' then
                null;
            end;
        end loop;
    end if;
    if has_held_keys then
        return;
    end if;

    begin
        with locked as (
            insert into relet.unique_key (scope, key, job_id)
            select e.task || chr(31), e.key, gen_random_uuid() from unnest(tasks, keys) e(task, key)
            returning ctid)
        select array_agg(l.ctid) into lock_rows from locked l;
        if has_table_privilege('relet.unique_key'::regclass, 'delete') then
            delete from relet.unique_key k where k.ctid = any(lock_rows);
        else
            perform relet.delete_key_locks(lock_rows);
        end if;
        if sees_commits and 1 = any(if_free) then
            return query select * from relet.held_unique_keys(tasks, keys, if_free);
            if found then
                raise sqlstate 'RLKEY';
            end if;
        end if;
    exception when sqlstate 'RLKEY' then
        null;
    end;
end $$;

grant execute on function relet.held_unique_keys, relet.delete_key_locks, relet.lock_unique_keys to public;

create or replace function relet.enqueue_single(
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
    lock_row tid;
begin
    outcome := 'declined';
    perform from relet.queue q
    where q.name = queue and (q.closed_at is not null and (q.reopen_at is null or q.reopen_at > now_at) or q.fair = 1);
    if found then
        return;
    end if;

    if unique_key is not null then
        -- Lock the key if it is free, as `lock_unique_keys` does.
        insert into relet.unique_key (scope, key, job_id)
        select task || chr(31), unique_key, new_id
        where not exists (select 1 from relet.unique_key n where n.scope = task and n.key >= unique_key and n.key < unique_key || ' ')
        returning ctid into lock_row;
        if found and has_table_privilege('relet.unique_key'::regclass, 'delete') then
            delete from relet.unique_key k where k.ctid = lock_row;
        elsif found then
            perform relet.delete_key_locks(array[lock_row]);
        end if;
        insert into relet.unique_key as k (scope, key, job_id)
        select task, unique_key, new_id
        where not exists (select 1 from relet.unique_key n where n.scope = task and n.key > unique_key and n.key < unique_key || ' ')
        on conflict do nothing;
        if found = (lock_row is null) then
            raise 'The key was taken or freed meanwhile.';
        elsif not found then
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
