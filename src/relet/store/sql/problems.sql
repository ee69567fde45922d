-- Queries for the list of problems. Each `stuck_…` statement returns a name, a job id and the time since which that job
-- has been stuck. It looks at no more than `:cap` candidates.

-- name: stuck_failed_undo
-- Return the undo jobs among the newest unresolved dead letters, with the task of their flow (index dead_failed).
select j.task, d.job_id, d.failed_at
from (select job_id, failed_at from relet.dead where resolved = 0 order by failed_at desc limit :cap) d
cross join relet.flow f cross join relet.job j
where exists (select 1 from relet.flow) and f.job_id = d.job_id and j.id = f.undoes
limit :limit;

-- name: stuck_held_flow
-- Return the dead flows whose undo has not been started, and that have a step to undo as defined by `steps_to_undo`.
select j.task, d.job_id, d.failed_at
from (select job_id, failed_at from relet.dead where resolved = 0 order by failed_at desc limit :cap) d
cross join relet.flow f cross join relet.waiting w cross join relet.job j
where exists (select 1 from relet.flow) and f.job_id = d.job_id and f.released = 0 and w.job_id = f.undo_id and j.id = f.job_id
  and exists (select 1 from relet.step s where s.job_id = f.job_id and s.round = f.round and s.undo <> '' and (
      s.state = 'done' or s.value is not null or s.doubt <> 0 or s.state = 'open' and s.due_at is null))
limit :limit;

-- name: stuck_dead_parent
-- Return the jobs that wait for one of the newest dead letters or failed batches. Undo jobs do so by design.
select h.task, h.job_id, min(h.failed_at) from (
    select w.task, w.job_id, p.failed_at
    from (select d.job_id, d.failed_at from (select job_id, failed_at from relet.dead order by job_id desc limit :cap) d
          union all
          select b.id, b.ended_at from (select id, ended_at, dead from relet.batch order by id desc limit :cap) b
          where b.dead > 0 and b.ended_at is not null) p
    cross join relet.edge e cross join relet.waiting w
    where exists (select 1 from relet.waiting) and e.parent_id = p.job_id and e.outcome is null and w.job_id = e.child_id
      and (select f.undoes from relet.flow f where f.job_id = w.job_id) is null
    limit :limit) h
group by h.task, h.job_id;

-- name: stuck_undeclared_limit
-- Return the first waiting job of each key of the limits that have no rule (index waiting_line).
select g.limit_name, w.job_id, w.since
from (select limit_name, key from relet.gate limit :cap) g cross join relet.waiting w
where not exists (select 1 from relet.limit_rule l where l.name = g.limit_name and l.origin <> '')
  and w.job_id = (select x.job_id from relet.waiting x where x.limit_name = g.limit_name and x.limit_key = g.key
                  order by x.line_place limit 1)
limit :limit;

-- name: stuck_paused_limit
-- Return the first waiting job of each key that stays paused for over ten minutes, alone or with its whole limit.
select g.limit_name, w.job_id, w.since
from (select limit_name, key, paused_until from relet.gate limit :cap) g cross join relet.limit_rule l cross join relet.waiting w
where l.name = g.limit_name and l.origin <> ''
  and (g.paused_until > (select relet.now_us() + 600000000) or l.paused_until > (select relet.now_us() + 600000000))
  and w.job_id = (select x.job_id from relet.waiting x where x.limit_name = g.limit_name and x.limit_key = g.key
                  order by x.line_place limit 1)
limit :limit;

-- name: stuck_event_wait
-- Return the flows that have waited for an event for over a week, without a timeout (index step_waits).
select c.task, s.job_id, min(s.started_at)
from (select job_id, started_at, due_at from relet.step where kind = 'wait' and state = 'open' limit :cap) s
cross join relet.scheduled c
where s.due_at is null and s.started_at < (select relet.now_us() - 604800000000) and c.job_id = s.job_id
group by c.task, s.job_id limit :limit;

-- name: problem_times
-- Return when a worker was last seen, when the oldest unresolved dead letter failed (index dead_failed), when the store
-- was created, and when its PostgreSQL hosts were last healthy.
select coalesce((select max(s.renewed_at) from relet.session s), (select d.at from relet.done_last d where d.what = 'health')),
       (select min(d.failed_at) from relet.dead d where d.resolved = 0),
       (select v.applied_at from relet.schema_version v order by v.version limit 1),
       (select d.at from relet.done_last d where d.what = 'nodes healthy');

-- name: problem_schedules
-- Return the schedules that no operator has stopped, with the columns of `schedule_rows`. Failing ones come first, and
-- then the ones that are due soonest.
select s.name, s.kind, s.definition, s.changed_by, s.changed_at, s.revision,
       s.paused_at, s.paused_by, s.pause_reason, s.disabled_at, s.disabled_by, s.disable_reason,
       s.settled_until, s.next_at, s.pending_at, s.previous_at, s.missed, s.seen,
       s.successes, s.failures, s.fired_at, s.ended_at, s.success_at, s.failure_at, s.error
from relet.schedule s
where s.paused_at is null and (s.disabled_at is null or s.disabled_by = 'relet')
order by case when s.disabled_at is not null or s.failures > 0 then 0 else 1 end, coalesce(s.pending_at, s.next_at, 0), s.name
limit :limit;

-- name: problem_released_jobs
-- Return the released jobs among the next `:cap` of each state, if they have ever waited for a worker with newer code.
select c.task, c.job_id, c.epoch, j.options
from (select * from (select task, job_id, epoch, releases from relet.scheduled
                     where run_at <= (select relet.now_us() + :delay_us) order by run_at limit :cap) s
      union all select * from (select task, job_id, epoch, releases from relet.ready limit :cap) r
      union all select * from (select task, job_id, epoch, releases from relet.waiting limit :cap) w) c
lookup join relet.job j on j.id = c.job_id
where c.releases > 0 and j.options like '%"code_wait"%'
limit :limit;
