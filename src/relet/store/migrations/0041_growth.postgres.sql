-- Makes the cost of a job independent of the number of workers, task names and schedules. Workers of earlier versions
-- are still woken on the common channel.

lock table relet.session in access exclusive mode;
lock table relet.schedule in share mode;

-- Finds the schedules that were last checked before the clock was set back.
create index schedule_settled on relet.schedule (settled_until);

-- Returns a hash of each name in a JSON array. A name is found much sooner among these than in the JSON text.
create function relet.hash_names(names text) returns bigint[] language sql immutable
    as $$ select array(select hashtextextended(n collate "C", 0) from jsonb_array_elements_text(names::jsonb) n) $$;

-- A generated column would rewrite the table, and a worker that was just reading it would not find its session.
alter table relet.session add column task_hashes bigint[];
update relet.session set task_hashes = relet.hash_names(tasks) where ended_at is null;

-- Keeps `task_hashes` in step with `tasks`, also for workers of earlier versions.
create function relet.set_task_hashes() returns trigger language plpgsql as $$
begin
    new.task_hashes := case when new.ended_at is null then relet.hash_names(new.tasks) end;
    return new;
end $$;
create trigger tasks_changed before insert or update of tasks, ended_at on relet.session
    for each row execute function relet.set_task_hashes();

-- Returns the first few sleeping workers that can run a job, in an order that `seed` shuffles. The workers in `last`
-- come after all others, and `only_idle` leaves out those that run a job. `is_sure` is true if the worker listens on
-- its own channel and can take the job at once.
--
-- A worker holds an advisory lock while it listens on its own channel, so the lock disappears with a killed process.
-- One expression tries the lock and releases it, so that no cancellation can come in between.
create function relet.sleepers_for(job_queue text, job_task text, job_needs text, seed bigint, last uuid[],
                                   only_idle boolean)
    returns table (id uuid, is_sure boolean, sleepers bigint) language sql stable as $$
    select s.id,
           case when s.tier > 0 or not s.offers::jsonb @> coalesce(job_needs, '[]')::jsonb then false
                when pg_try_advisory_lock_shared(1919249510, uuid_hash(s.id))
                then not pg_advisory_unlock_shared(1919249510, uuid_hash(s.id))
                else true end,
           s.sleepers
    from (select s.id, s.queues, s.task_hashes, s.offers, s.tier, count(*) over () as sleepers from relet.session s
          where s.asleep = 1 and s.ended_at is null and s.lease_until > relet.lease_clock()
          order by s.id = any(last), uuid_hash_extended(s.id, seed)
          -- The offset keeps the costly conditions outside, where they are checked only until enough workers are found.
          offset 0) s
    where case when s.queues = '[]' or s.queues::jsonb ?| array[job_queue, '*']
               then hashtextextended(job_task collate "C", 0) = any(s.task_hashes) end
      and (not only_idle or s.sleepers = 1
           or (select true from relet.running r where r.session_id = s.id limit 1) is null)
    limit 3
$$;

-- Wakes a worker for one ready job, if possible one that is not in `woken`. Returns `woken` with that worker added.
--
-- The worker is notified on its own channel with the job's lane. Workers that run no job go first, in an order that
-- lasts ten seconds, because a job is cheaper in a worker that has just had one. If all run jobs, the choice is random.
--
-- A second worker is notified as its backup, and looks for the job a moment later, in case the first is frozen or its
-- host is lost. The backup follows the lasting order too, so that it can look once for many jobs.
--
-- A worker that may not take the job is woken too, on the common channel, but a few more are then woken with it.
-- That includes remote workers and those of older versions.
create function relet.ring_for(job_queue text, job_rank bigint, job_task text, job_needs text, woken uuid[])
    returns uuid[] language plpgsql as $$
declare
    lasting_seed bigint := relet.now_us() / 10000000;
    seed bigint;
    only_idle boolean;
    sleeper record;
    chosen uuid;
    unsure text;
    has_others boolean := false;
begin
    foreach only_idle in array array[true, false] loop
        seed := case when only_idle then lasting_seed else (random() * 1e9)::bigint end;
        for sleeper in select * from relet.sleepers_for(job_queue, job_task, job_needs, seed, woken, only_idle) loop
            exit when only_idle and sleeper.id = any(woken);
            continue when strpos(unsure, sleeper.id::text) > 0;
            woken := woken || sleeper.id;
            if sleeper.is_sure then
                chosen := sleeper.id;
                has_others := sleeper.sleepers > 1;
                perform relet.wake('relet_' || replace(chosen::text, '-', ''), 'now ' || job_rank || ' ' || job_queue);
                exit;
            end if;
            unsure := concat_ws(' ', unsure, sleeper.id);
        end loop;
        exit when chosen is not null;
    end loop;
    if has_others then
        for sleeper in
            select * from relet.sleepers_for(job_queue, job_task, job_needs, lasting_seed, array[chosen], false)
        loop
            exit when sleeper.id = chosen;
            if sleeper.is_sure then
                perform relet.wake('relet_' || replace(sleeper.id::text, '-', ''), 'backup ' || job_rank || ' ' || job_queue);
                exit;
            end if;
            unsure := concat_ws(' ', unsure, sleeper.id);
        end loop;
    end if;
    if unsure is not null then
        perform relet.wake('relet_' || (select n.nspname from pg_class c join pg_namespace n on n.oid = c.relnamespace
                                        where c.oid = 'relet.session'::regclass), replace(unsure, '-', ''));
    end if;
    return woken;
end $$;

-- Wakes sleeping workers when a transaction that made jobs ready commits: one for each job, or all for many jobs.
create or replace function relet.ring() returns trigger language plpgsql as $$
declare
    job record;
    woken uuid[] := '{}';
begin
    for job in select f.queue, f.rank, f.task, f.needs, count(*) over () as jobs
               from (select queue, rank, task, needs from fresh limit 7) f
               where exists (select 1 from relet.session s where s.asleep = 1 and s.ended_at is null)
    loop
        if job.jobs <= 6 then
            woken := relet.ring_for(job.queue, job.rank, job.task, job.needs, woken);
            continue;
        end if;
        perform relet.wake('relet_' || tg_table_schema, '')
        from (select array_agg(distinct f.queue) || '*'::text as queues,
                     array_agg(distinct hashtextextended(f.task collate "C", 0)) as tasks
              from (select queue, task from fresh limit 1000) f) f
        where exists (select 1 from relet.session s
                      where s.asleep = 1 and s.ended_at is null and s.lease_until > relet.lease_clock()
                        and (s.queues = '[]' or s.queues::jsonb ?| f.queues) and s.task_hashes && f.tasks);
        exit;
    end loop;
    return null;
end $$;

grant execute on function relet.hash_names, relet.sleepers_for, relet.ring_for to public;
