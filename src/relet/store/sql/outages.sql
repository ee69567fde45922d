-- Outages: the intervals in which no worker could work on a queue. Every few seconds one worker runs a health check on
-- behalf of all, and records its time in `done_last`.

-- name: health_check_lock
-- Lock and return the time of the last health check. The lock keeps two concurrent checks from beginning the same
-- outage.
select d.at from relet.done_last d where d.what = 'health' for update;

-- name: health_check_age
-- Return the time since the last health check by the lease clock, which cannot be adjusted. A row is returned only if
-- that same check stored the reading during the current boot.
select relet.lease_clock() - s.at from relet.done_last s
where s.what = 'steady ' || relet.boot() and relet.lease_clock() <> -1 -- A cluster has no such clock.
  and exists (select 1 from relet.done_last w join relet.done_last h on h.at = w.at where w.what = 'steady' and h.what = 'health');

-- name: health_check_times
-- Return the time of the last health check, and the start and end of the last long gap between checks.
select d.what, d.at from relet.done_last d where d.what in ('health', 'quiet from', 'quiet until');

-- name: health_check_set_steady
-- Store the lease clock's reading as of the start of the check. Otherwise a slow check would appear to be a clock
-- change.
insert into relet.done_last (what, at) values ('steady ' || relet.boot(), relet.lease_clock() - (relet.now_us() - :at))
on conflict (what) do update set at = excluded.at;

-- name: health_check_set_time
insert into relet.done_last (what, at) values (:what, :at)
on conflict (what) do update set at = excluded.at;

-- name: health_check_confirm
-- Advance the times of the last health check to now, if a full check would find the same result. The first check of
-- each minute is never skipped this way, because it takes that minute's sample of queue depths.
with clock as materialized (select relet.now_us() as now, relet.lease_clock() as steady),
same as materialized (
    select c.now, c.steady from clock c cross join relet.done_last h
    where h.what = 'health' and c.now - h.at between 0 and :between_us and c.now / 60000000 = h.at / 60000000
      -- The wall clock has not been changed.
      and (c.steady = -1 or exists (
          select 1 from relet.done_last s where s.what = 'steady ' || relet.boot() and abs(c.now - h.at - (c.steady - s.at)) <= 1000000))
      -- No job is ready or running, and no failure lies within the health window. The jobs are checked last, because
      -- an open transaction elsewhere can keep very many deleted rows in their tables.
      and not exists (select 1 from relet.uncounted)
      and case when exists (
          select 1 from relet.figure f where f.step_us = 60000000 and f.at > h.at - :window_us - 60000000
          and (f.at > h.at - 60000000 or f.failed + f.dead > 0)) then false
          else not exists (select 1 from relet.ran) and not exists (select 1 from relet.ready)
               and not exists (select 1 from relet.running) end
      -- No queue is paused, unhealthy or in an outage.
      and not exists (select 1 from relet.queue q where q.paused_at is not null)
      and not exists (select 1 from relet.health l where l.healthy = 0)
      and not exists (select 1 from relet.outage o where o.ended_at is null and o.because <> :because)
      -- No worker has recently started or ended, is about to stop, has lost its lease, or hangs.
      and not exists (
          select 1 from relet.session s
          where coalesce(s.ended_at, s.started_at) > h.at - :quiet_us or s.ended_at is null and (
              s.verb <> '' or s.boot <> relet.boot() or s.lease_until <= c.steady
              or s.turned_at <> 0 and s.renewed_at - s.turned_at > :n * s.lease_us))
    for update of h) -- Lock this row before the other rows, as `health_check_lock` does.
update relet.done_last
set at = case when what in ('depth', 'health', 'steady') then (select now from same) else (select steady from same) end
where what in ('depth', 'health', 'steady', 'steady ' || relet.boot()) and exists (select 1 from same)
returning what;

-- name: health_check_prune_boots
-- Delete the lease clock readings that were stored during other boots.
delete from relet.done_last where substr(what, 1, 7) = 'steady ' and what <> 'steady ' || relet.boot();

-- name: watched_all
-- Return the queues whose outages are tracked, and since when.
select w.queue, w.since_at from relet.watched w order by w.queue;

-- name: watch_begin
insert into relet.watched (queue, since_at) values (:queue, relet.now_us()) on conflict do nothing;

-- name: watch_move
-- After a change of the wall clock, shift the tracking start times that now lie in the future.
update relet.watched set since_at = since_at + :set_us where since_at > :now_at;

-- name: watch_end
delete from relet.watched where queue = :queue;

-- name: queues_recently_active
-- Return the queues that have had jobs or runs since `:since_at` (primary keys).
select d.queue from relet.depth d where d.at >= :since_at
union
select f.queue from relet.figure f where f.step_us = 60000000 and f.at >= :since_at;

-- name: queues_tasks
-- Return each pair of queue and task that has ever had a run (primary key).
select f.queue, f.task from relet.figure f where f.step_us = 0;

-- name: queues_overdue
-- Return, per queue, the earliest due time among the first thousand jobs that are due but not ready yet (index
-- scheduled_due).
select d.queue, min(d.run_at) from (
    select s.queue, s.run_at from relet.scheduled s
    where s.run_at <= (select relet.now_us()) order by s.run_at, s.job_id limit 1000) d
group by d.queue;

-- name: outage_workers
-- Return the open sessions of workers that are not on standby. Each row has the worker's queues and tasks, when it last
-- attended to its jobs, whether its lease is valid, and how far the wall clock was moved since its last renewal.
select s.worker, s.queues, s.tasks, s.started_at, s.renewed_at, case when s.turned_at = 0 then s.renewed_at else s.turned_at end,
       s.lease_us, s.verb, s.ended_at, s.end_cause,
       case when relet.has_lease(s) then 1 else 0 end,
       case when s.boot = relet.boot() and relet.lease_clock() <> -1
            then relet.now_us() - s.renewed_at - (relet.lease_clock() - s.lease_until + s.lease_us) else 0 end
from relet.session s where s.standby = 0 and s.ended_at is null;

-- name: outage_workers_ended
-- Return the most recently ended sessions, with the same columns as `outage_workers`.
select s.worker, s.queues, s.tasks, s.started_at, s.renewed_at, case when s.turned_at = 0 then s.renewed_at else s.turned_at end,
       s.lease_us, s.verb, s.ended_at, s.end_cause, 0,
       case when s.boot = relet.boot() and relet.lease_clock() <> -1
            then relet.now_us() - s.renewed_at - (relet.lease_clock() - s.lease_until + s.lease_us) else 0 end
from relet.session s where s.standby = 0 and s.ended_at is not null
order by s.ended_at desc limit 1000;

-- name: outages_open
select o.queue, o.began_at, o.ended_at, o.because from relet.outage o where o.ended_at is null;

-- name: outage_begin
-- Begin an outage, but not earlier than the end of the queue's previous outage.
insert into relet.outage (queue, began_at, because)
select :queue, case when l.at > :at then l.at else :at end, :because
from (select coalesce(max(o.ended_at), 0) as at from relet.outage o where o.queue = :queue) l
where 1 = 1
on conflict do nothing;

-- name: outage_put
insert into relet.outage (queue, began_at, ended_at, because) values (:queue, :at, :ended_at, :because) on conflict do nothing;

-- name: outage_end
update relet.outage set ended_at = :at where queue = :queue and ended_at is null;

-- name: outage_drop
delete from relet.outage where queue = :queue and began_at = :at;

-- name: outages_move
-- After a change of the wall clock, shift outages so that an open one keeps its duration and none ends in the future.
update relet.outage set began_at = began_at + :set_us, ended_at = ended_at + :set_us where ended_at is null or ended_at > :now_at;

-- name: outages_since
-- Return the outages that had not ended by `:since_at`.
select o.queue, o.began_at, o.ended_at, o.because from relet.outage o
where o.ended_at is null or o.ended_at > :since_at
order by o.queue, o.began_at;

-- name: outages_forget
delete from relet.outage where queue = :queue;

-- name: outages_prune
delete from relet.outage where ended_at < relet.now_us() - :older_us;
