-- Correct stored due times after the clock was set back or the rules of a time zone have changed.

-- name: retries_ahead_any
-- Return a row if any attempt ended more than a minute in the future (index attempt_ended).
select 1 from relet.attempt a where a.ended_at > (select relet.now_us() + 60000000) order by a.ended_at limit 1;

-- name: retries_ahead
-- Lock and return the scheduled jobs whose last attempt ended more than a minute in the future (index attempt_ended),
-- each with the time by which the clock was ahead at least. A flow's wait is left out, because its end is a fixed time.
select s.job_id, s.epoch,
       (select a.ended_at from relet.attempt a where a.job_id = s.job_id and a.epoch = s.epoch) - relet.now_us()
from relet.scheduled s
where s.job_id in (
    select a.job_id from relet.attempt a cross join relet.scheduled n
    where a.ended_at > (select relet.now_us() + 60000000) and a.outcome <> 'wait'
      and n.job_id = a.job_id and n.epoch = a.epoch and n.run_at >= a.ended_at
    order by a.ended_at limit :limit)
order by s.job_id
for update skip locked;

-- name: retry_move_back
update relet.scheduled set run_at = run_at - :ahead_us where job_id = :job_id;

-- name: attempt_move_back
-- Correct the times of the attempt too, so that its retry is moved only once.
update relet.attempt
set ready_at = ready_at - :ahead_us, started_at = started_at - :ahead_us, ended_at = ended_at - :ahead_us
where job_id = :job_id and epoch = :epoch;

-- name: schedule_upcoming
-- Return a page of the active schedules that have a time zone other than UTC, the earliest due first (index schedule_due).
select s.name, s.definition, s.revision, s.settled_until, s.next_at, relet.now_us() from relet.schedule s
where s.next_at >= :next_at and (s.next_at > :next_at or s.name > :after) and s.next_at > relet.now_us()
  and s.settled_until <= relet.now_us() and s.paused_at is null and s.disabled_at is null and s.definition like '%"tz":%'
order by s.next_at, s.name limit :limit;

-- name: schedule_correct
-- Store a schedule's corrected due time, unless the schedule is locked, or has fired or was changed since it was read.
update relet.schedule set settled_until = :settled_at, next_at = :next_at
where name = (select s.name from relet.schedule s where s.name = :schedule for no key update skip locked)
  and revision = :revision and next_at = :former_at;

-- name: next_admission
-- Return the earliest time at which a keyed limit must check its waiting jobs again.
select min(g.next_at) from relet.gate g where g.next_at is not null;

-- name: next_start
-- Return the earliest time at which a job that cannot start now may be able to. Unlike `promote_next`, this includes
-- the ends of pauses, and leaves out the jobs of customers who are paused without an end.
select min(n.at) from (
    select min(s.run_at) as at from relet.scheduled s where s.breaker is null or substr(s.breaker, 1, 5) <> 'hold:'
    union all
    select min(g.next_at) from relet.gate g
    union all
    select min(q.resume_at) from relet.queue q where exists (select 1 from relet.ready r where r.queue = q.name)
    union all
    select min(case when h.rate = '' or h.until_at < h.next_at then h.until_at else h.next_at end) from relet.hold h
    where exists (select 1 from relet.scheduled s where s.breaker = h.name)) n;
