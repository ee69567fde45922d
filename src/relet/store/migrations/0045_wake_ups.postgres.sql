-- Spreads the jobs of a transaction over the idle workers, sends a chunk's items to the worker that is gathering them,
-- and enqueues a job with an idempotency key in one statement. Older workers and producers need no change.

lock table relet.session in access exclusive mode;

-- The sizes of the chunks that the worker is gathering, as a JSON object by task name.
alter table relet.session add column gathering text;

-- Returns whether a worker with these queues and tasks takes such a job. The task is costlier to check, so it comes last.
create function relet.serves(queues text, task_hashes bigint[], job_queue text, job_task text) returns boolean
language sql immutable as $$
    select case when queues = '[]' or queues::jsonb ?| array[job_queue, '*']
                then hashtextextended(job_task collate "C", 0) = any(task_hashes) end
$$;

-- Returns whether a worker listens on its own channel, and would take a job with these requirements at once.
--
-- A worker holds an advisory lock while it listens there, so the lock disappears with a killed process. One expression
-- tries the lock and releases it, so that no cancellation can come in between.
create function relet.is_sure(session_id uuid, tier integer, offers text, job_needs text) returns boolean
language sql volatile as $$
    select case when tier > 0 or job_needs is not null and not offers::jsonb @> job_needs::jsonb then false
                when pg_try_advisory_lock_shared(1919249510, uuid_hash(session_id))
                then not pg_advisory_unlock_shared(1919249510, uuid_hash(session_id))
                else true end
$$;

-- Wakes a worker for one ready job, by naming the job's lane on the worker's own channel. The order of preference is:
--
--   1. A worker that is gathering a chunk of the job's task.
--   2. A worker that this transaction has not woken yet. The setting `relet_wake.woken` lists the others.
--   3. A worker that runs no job. These keep their order for ten seconds, because a job is cheaper in a worker that has
--      just had one. Among workers that run jobs, the choice is random.
--
-- A second worker is notified as the backup, and looks for the job a moment later, in case the first is frozen or its
-- host is lost. Backups follow only the lasting order, so that one of them can look once for many jobs.
--
-- A worker that is not sure to take the job is woken on the common channel, and the search goes on. That includes
-- remote workers and those of older versions.
create function relet.wake_for(job_queue text, job_rank bigint, job_task text, job_needs text) returns void
language plpgsql set plan_cache_mode = force_generic_plan as $$
declare
    woken uuid[] := coalesce(nullif(current_setting('relet_wake.woken', true), ''), '{}');
    chosen uuid;
    unsure uuid[] := '{}';
    -- A cursor and the offset keep the costly conditions from being checked for more workers than necessary.
    relet_sleepers no scroll cursor for
        select s.id, relet.is_sure(s.id, s.tier, s.offers, job_needs)
        from (select s.id, s.queues, s.task_hashes, s.offers, s.tier from relet.session s
              where s.asleep = 1 and s.ended_at is null and s.lease_until > relet.lease_clock()
                and s.id is distinct from chosen
              order by case when chosen is not null or s.gathering::jsonb ? job_task then -1
                            when s.id = any(woken) then 2 + random()
                            else coalesce((select 1 + random() from relet.running r where r.session_id = s.id limit 1), 0) end,
                       uuid_hash_extended(s.id, relet.now_us() / 10000000)
              offset 0) s
        where relet.serves(s.queues, s.task_hashes, job_queue, job_task);
    role text;
begin
    foreach role in array array['now ', 'backup '] loop
        for sleeper in relet_sleepers loop
            if sleeper.is_sure then
                perform relet.wake('relet_' || replace(sleeper.id::text, '-', ''), role || job_rank || ' ' || job_queue);
                chosen := coalesce(chosen, sleeper.id);
                exit;
            elsif cardinality(unsure) < 6 and sleeper.id <> all(unsure) then
                unsure := unsure || sleeper.id;
            end if;
        end loop;
        exit when chosen is null;
    end loop;
    if unsure <> '{}' then
        perform relet.wake('relet_' || (select n.nspname from pg_class c join pg_namespace n on n.oid = c.relnamespace
                                        where c.oid = 'relet.session'::regclass), replace(array_to_string(unsure, ' '), '-', ''));
    end if;
    woken := set_config('relet_wake.woken', array_remove(woken || unsure || chosen, null)::text, true);
end $$;

-- Workers of version 0.4 call this when they hand jobs over.
create or replace function relet.ring_for(job_queue text, job_rank bigint, job_task text, job_needs text, woken uuid[])
    returns uuid[] language plpgsql as $$
begin
    perform relet.wake_for(job_queue, job_rank, job_task, job_needs);
    return woken;
end $$;

-- Wakes sleeping workers when a transaction that made jobs ready commits: one for each of its first six jobs, and all
-- for more. Items that are no more than one chunk wake only the worker that is gathering them.
create or replace function relet.ring() returns trigger language plpgsql as $$
declare
    pairs text[];
    earlier integer;
    job record;
    many record;
begin
    if current_setting('relet_wake.all_woken', true) = 'on'
        or not exists (select 1 from relet.session s where s.asleep = 1 and s.ended_at is null)
    then
        return null;
    end if;
    -- The channel and payload for the first two pairs of a job and a sleeping worker. A single pair needs no search.
    pairs := array(
        select array[case when relet.serves(s.queues, s.task_hashes, f.queue, f.task) and relet.is_sure(s.id, s.tier, s.offers, f.needs)
                          then 'relet_' || replace(s.id::text, '-', '') end, 'now ' || f.rank || ' ' || f.queue]
        from relet.session s cross join (select queue, rank, task, needs from fresh limit 2) f
        where s.asleep = 1 and s.ended_at is null and s.lease_until > relet.lease_clock() limit 2);
    if cardinality(pairs) = 2 and pairs[1][1] is not null then
        perform relet.wake(pairs[1][1], pairs[1][2]);
        return null;
    end if;
    earlier := cardinality(coalesce(nullif(current_setting('relet_wake.woken', true), ''), '{}')::uuid[]);
    for job in select f.*, count(*) over () as jobs from (select queue, rank, task, needs from fresh limit 7) f loop
        if earlier + job.jobs <= 6 then
            perform relet.wake_for(job.queue, job.rank, job.task, job.needs);
            continue;
        end if;
        select array_agg(distinct f.queue) || '*'::text as queues, count(*) as jobs,
               array_agg(distinct hashtextextended(f.task collate "C", 0)) as tasks,
               bool_and((f.queue, f.rank, f.task) = (job.queue, job.rank, job.task) and f.needs is not distinct from job.needs) as are_alike
        into many from (select queue, rank, task, needs from fresh limit 1000) f;
        if many.are_alike and earlier + many.jobs < 1000 and exists (
            select 1 from relet.session s
            where s.asleep = 1 and s.ended_at is null and s.lease_until > relet.lease_clock()
              and (s.gathering::jsonb ->> job.task)::bigint >= earlier + many.jobs)
        then
            perform relet.wake_for(job.queue, job.rank, job.task, job.needs);
        else
            perform relet.wake('relet_' || tg_table_schema, ''), set_config('relet_wake.all_woken', 'on', true)
            where exists (select 1 from relet.session s
                          where s.asleep = 1 and s.ended_at is null and s.lease_until > relet.lease_clock()
                            and (s.queues = '[]' or s.queues::jsonb ?| many.queues) and s.task_hashes && many.tasks);
        end if;
        exit;
    end loop;
    return null;
end $$;

drop function relet.sleepers_for;

-- Enqueue one job that has an idempotency key, as `enqueue_single` does. There is one more `outcome`:
--
--   repeat      The job `holder` has the idempotency key. Nothing is written.
--
-- The key is kept only if the job is written, so a duplicate of a unique key is declined.
create function relet.enqueue_single_once(
    new_key text, new_id uuid, task text, queue text, priority bigint, args text, options text, needs text, trace text,
    flags bigint, run_at bigint, delay_us bigint, unique_key text, limits jsonb, head_start_us bigint, admit boolean,
    hold boolean, out outcome text, out holder uuid, out holder_options text, out notifications text)
language plpgsql set lock_timeout = 200 set enable_seqscan = off set enable_bitmapscan = off set jit = off
set plan_cache_mode = force_generic_plan as $$
begin
    insert into relet.idempotency_key (key, job_id) values (new_key, new_id) on conflict do nothing;
    if not found then
        select k.job_id into strict holder from relet.idempotency_key k where k.key = new_key and k.job_id <> new_id;
        -- Make the commit wait for the synchronous standby, which may not have the holder yet.
        perform pg_logical_emit_message(true, 'relet', '') where current_setting('synchronous_standby_names') <> '';
        outcome := 'repeat';
        return;
    end if;
    select e.outcome, e.notifications into outcome, notifications
    from relet.enqueue_single(new_id, task, queue, priority, args, options, needs, trace, flags, run_at, delay_us,
                              unique_key, limits, head_start_us, admit, hold) e;
    if outcome not in ('created', 'unresolved') then
        raise 'The key is rolled back.';
    end if;
exception
    when query_canceled then
        outcome := 'cancelled';
    when others then
        outcome := case outcome when 'cancelled' then outcome else 'declined' end;
end $$;

grant execute on function relet.wake_for, relet.serves, relet.is_sure,
    relet.enqueue_single_once to public;
