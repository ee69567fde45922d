-- Keeps the cost of waking a worker from growing while another transaction stays open, also with older producers and workers.

lock table relet.session in access exclusive mode;

drop index relet.session_asleep;
-- Finds the workers that `ring` can wake. An open transaction keeps all old versions of a row in the index, but a search
-- for valid leases leaves out those that are older than one lease.
create index session_asleep on relet.session (lease_until) where asleep = 1 and ended_at is null;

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
create or replace function relet.wake_for(job_queue text, job_rank bigint, job_task text, job_needs text) returns void
language plpgsql set plan_cache_mode = force_generic_plan as $$
declare
    woken uuid[] := coalesce(nullif(current_setting('relet_wake.woken', true), ''), '{}');
    chosen uuid;
    unsure uuid[] := '{}';
    -- A cursor and the offset keep the costly conditions from being checked for more workers than necessary.
    relet_sleepers no scroll cursor for
        select s.id, relet.is_sure(s.id, s.tier, s.offers, job_needs)
        from (select s.id, s.queues, s.task_hashes, s.offers, s.tier from relet.session s
              where s.asleep = 1 and s.ended_at is null and s.lease_until > (select relet.lease_clock())
                and s.id is distinct from chosen
              order by case when chosen is not null or s.gathering::jsonb ? job_task then -1
                            when s.id = any(woken) then 2 + random()
                            when s.busy > 0 then 1 + random()
                            -- `busy` covers the jobs up to the last renewal. Look only for newer ones, because an open
                            -- transaction keeps all finished claims in the index. This form rules out the primary key.
                            else coalesce((select 1 + random() from relet.running r
                                           where r.session_id <= s.id and (r.session_id, r.job_id)
                                                 > (s.id, rpad(lpad(to_hex(s.renewed_at / 1000 - 1000), 12, '0'), 32, '0')::uuid)
                                           order by r.session_id, r.job_id limit 1), 0) end,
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
        or (select 1 from relet.session s where s.asleep = 1 and s.ended_at is null and s.lease_until > (select relet.lease_clock())
            order by s.lease_until desc limit 1) is null
    then
        return null;
    end if;
    -- The channel and payload for the first two pairs of a job and a sleeping worker. A single pair needs no search.
    pairs := array(
        select array[case when relet.serves(s.queues, s.task_hashes, f.queue, f.task) and relet.is_sure(s.id, s.tier, s.offers, f.needs)
                          then 'relet_' || replace(s.id::text, '-', '') end, 'now ' || f.rank || ' ' || f.queue]
        from (select s.id, s.queues, s.task_hashes, s.offers, s.tier from relet.session s
              where s.asleep = 1 and s.ended_at is null and s.lease_until > (select relet.lease_clock())
              order by s.lease_until desc limit 2) s
        cross join (select queue, rank, task, needs from fresh limit 2) f limit 2);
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
            where s.asleep = 1 and s.ended_at is null and s.lease_until > (select relet.lease_clock())
              and (s.gathering::jsonb ->> job.task)::bigint >= earlier + many.jobs)
        then
            perform relet.wake_for(job.queue, job.rank, job.task, job.needs);
        else
            perform relet.wake('relet_' || tg_table_schema, ''), set_config('relet_wake.all_woken', 'on', true)
            where exists (select 1 from relet.session s
                          where s.asleep = 1 and s.ended_at is null and s.lease_until > (select relet.lease_clock())
                            and (s.queues = '[]' or s.queues::jsonb ?| many.queues) and s.task_hashes && many.tasks);
        end if;
        exit;
    end loop;
    return null;
end $$;

-- Wakes the sleeping workers that serve this queue.
create or replace function relet.ring_queue(served text) returns void language plpgsql as $$
declare
    woken text;
begin
    select string_agg(replace(s.id::text, '-', ''), ' ') into woken from (
        select s.id from relet.session s
        where s.asleep = 1 and s.ended_at is null and s.lease_until > (select relet.lease_clock())
          and (s.queues = '[]' or s.queues::jsonb ?| array[served, '*'])
        order by s.lease_until desc limit 64) s;
    if woken is not null then
        perform relet.wake('relet_' || (select n.nspname from pg_class c join pg_namespace n on n.oid = c.relnamespace
                                        where c.oid = 'relet.session'::regclass), woken);
    end if;
end $$;

-- Wakes workers for the queues in which capacity was freed. Returns the number of queues notified, or 0 if no worker is
-- asleep.
create or replace function relet.ring_freed(freed text[]) returns integer language plpgsql as $$
declare
    one text;
    rung integer := 0;
begin
    if (select 1 from relet.session s where s.asleep = 1 and s.ended_at is null and s.lease_until > (select relet.lease_clock())
        order by s.lease_until desc limit 1) is null then
        return 0;
    end if;
    for one in select distinct f from unnest(freed) f loop
        if exists (select 1 from relet.ready r where r.queue = one) then
            perform relet.ring_queue(one);
            rung := rung + 1;
        end if;
    end loop;
    return rung;
end $$;
