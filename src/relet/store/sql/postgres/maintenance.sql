-- Maintenance on PostgreSQL. Jobs are partitioned by day, and old days are dropped as whole partitions.

-- name: promote_due
-- tags: removes_scheduled adds_waiting adds_ready
-- Move due jobs from `scheduled` to `ready`, earliest due time first. Jobs with keyed limits or fair share go to
-- `waiting`, where they pass their limits again or get a position. Several workers can share this work, because each
-- skips the rows that another has locked.
with due as (
    delete from relet.scheduled s
    where s.ctid = any(array(
        select s.ctid from relet.scheduled s where s.run_at <= (select relet.now_us())
        order by s.run_at, s.job_id limit :limit for update skip locked))
    returning s.*),
marked as materialized (
    select d.*,
           d.flags | case when (select q.fair from relet.queue q where q.name = d.queue limit 1) = 1 then Flag.FAIR else 0 end
        as all_flags
    from due d),
now as (
    insert into relet.ready (queue, rank, seq, job_id, task, needs, flags, epoch, attempt, crashes, suspicions, releases, ready_at)
    -- A flow that resumes has already waited, so it goes to the front. So does a job that keeps its place.
    select d.queue, d.rank,
           relet.next_seq() * case when d.flags & (Flag.FLOW | Flag.RESUMES | Flag.KEEPS_PLACE) = 0 then 1 else -1 end,
           d.job_id, d.task, d.needs, d.flags, d.epoch,
           d.attempt, d.crashes, d.suspicions, d.releases, (select relet.now_us())
    from (select * from marked where all_flags & (Flag.GATED | Flag.FAIR) = 0 order by run_at, job_id) d
    returning queue),
special as (
    insert into relet.waiting (job_id, queue, rank, task, needs, flags, epoch, attempt, crashes, suspicions, releases,
                               edges, told, since)
    select d.job_id, d.queue, d.rank, d.task, d.needs, d.all_flags, d.epoch, d.attempt, d.crashes, d.suspicions, d.releases,
           0, Resolution.DONE, d.run_at
    from marked d where d.all_flags & (Flag.GATED | Flag.FAIR) <> 0
    returning queue, job_id, flags)
select n.queue, null::uuid, 0 from now n union all select g.queue, g.job_id, g.flags from special g;

-- name: ensure_partitions
-- Create the partitions for the coming days.
select relet.ensure_partitions(older_us => :older_us);

-- name: retire
-- tags: removes_finished adds_finished
-- Drop the partitions of the oldest day if it ended more than `:older_us` ago. Return the number of jobs removed.
select relet.retire(:older_us, 50000);

-- name: sweep_retired
-- Delete a batch of the rows that the jobs of a dropped day have left in other tables, such as attempts and log lines.
select relet.sweep_retired(:limit::int4);

-- name: prune_finished
-- Return the jobs that finished long enough ago, except on days whose partitions will be dropped within two days. The
-- first query scans by id the days that should have been dropped but had too many jobs to keep. The second uses the
-- range index to find jobs that finished before the time in their id.
-- With a retention period below a day, jobs do not wait for their partition: all ids before `:before` are scanned.
-- The previous batch has scanned the ids up to `:least`.
(select f.job_id from relet.finished f
 where f.job_id > :least
   and f.job_id < (select case when :older_us < 86400000000 then :before
                               else relet.day_id(relet.now_us() - :older_us - 172800000000) end)
   and f.finished_at < (select relet.now_us() - :older_us)
   and not exists (relet.needed_by(f.job_id)) and not exists (relet.awaits_handler(f.job_id))
 order by f.job_id limit :limit)
union
(select early from relet.finished_early((select relet.day_id(relet.now_us() - :older_us + 86400000000)),
                                    (select relet.now_us() - :older_us), :limit::int4) early
 where not exists (relet.needed_by(early)) and not exists (relet.awaits_handler(early)))
order by 1 limit :limit;

-- name: erase_lock
-- Lock and return the jobs for which no log line is being written right now. The others are skipped until the next
-- call.
select j.id from relet.job j where j.id = any(:gone_ids) for update skip locked;

-- name: erase_still_unneeded
-- Return the locked jobs that may still be deleted. Since they were selected, a retry may have restored one of them,
-- or a job that needs it.
select g.id from unnest(:gone_ids) as g(id)
where coalesce((select 1 from relet.finished f where f.job_id = g.id), (select 1 from relet.dead d where d.job_id = g.id)) = 1
  and not exists (relet.needed_by(g.id));

-- name: erase_jobs
-- tags: removes_dead removes_finished
-- Delete every trace of these ended jobs.
with finished as (delete from relet.finished where job_id = any(:gone_ids)),
     dead as (delete from relet.dead where job_id = any(:gone_ids)),
     attempts as (delete from relet.attempt where job_id = any(:gone_ids)),
     logs as (delete from relet.log_line where job_id = any(:gone_ids)),
     edges as (delete from relet.edge where child_id = any(:gone_ids)),
     usage as (delete from relet.usage where job_id = any(:gone_ids)),
     keys as (delete from relet.idempotency_key where job_id = any(:gone_ids)),
     steps as (delete from relet.step where job_id = any(:gone_ids)),
     flows as (delete from relet.flow where job_id = any(:gone_ids) returning undoes),
     abandoned as (
         update relet.flow f set released = Undo.ABANDONED
         where f.job_id = any(array(select undoes from flows)) and f.job_id <> all(:gone_ids)
           and f.undo_id = any(:gone_ids) and f.released = Undo.RELEASED
           and (select e.job_id from relet.finished e where e.job_id = f.undo_id and e.outcome = 'succeeded') is null),
     controls as (delete from relet.control where job_id = any(:gone_ids))
delete from relet.job where id = any(:gone_ids);

-- name: commit_async
-- Let this transaction commit without waiting for the disk.
select set_config('synchronous_commit', 'off', true);
