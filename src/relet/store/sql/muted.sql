-- name: muted_keep
-- Mute a failure cause. Dead letters with a muted cause are resolved automatically.
insert into relet.muted (cause, task, line, muted_at, muted_by, notes)
values (:cause, :task, :line, relet.now_us(), :by, :notes)
on conflict (cause) do update set muted_at = excluded.muted_at, muted_by = excluded.muted_by, notes = excluded.notes;

-- name: muted_drop
delete from relet.muted where cause = :cause;

-- name: muted_all
-- Return all muted causes. There are only a few, because an operator mutes each one.
select cause, task, line, muted_at, muted_by, notes, jobs, last_at from relet.muted order by muted_at desc, cause;

-- name: muted_failures
-- Among the newest unresolved dead letters, return the ones whose task has a muted cause (primary key, backwards).
select d.job_id, d.task, case when d.error like '{ "$encrypted"%' then d.error else substr(d.error, 1, 400) end, d.failed_at
from (select job_id, error, failed_at, task
      from relet.dead where resolved = 0 order by job_id desc limit :cap) d
where d.failed_at >= :failed_after and exists (select 1 from relet.muted m where m.task = d.task)
order by d.job_id desc;

-- name: muted_resolve
-- Resolve a dead letter, unless it was resolved or retried meanwhile.
update relet.dead
set resolved = 1, resolved_at = relet.now_us(), resolved_by = :by, notes = :notes
where job_id = :job_id and resolved + 0 = 0;

-- name: muted_resolved
-- Return the newest dead letters that muting has resolved since `:since_at` (primary key, backwards).
select d.job_id, j.task, case when d.error like '{ "$encrypted"%' then d.error else substr(d.error, 1, 400) end, d.failed_at
from (select job_id, error, failed_at from relet.dead
      where resolved = 1 and resolved_at >= :since_at and resolved_by = :by order by job_id desc limit :cap) d
lookup join relet.job j on j.id = d.job_id
order by d.job_id desc;

-- name: muted_count
-- Add to the number of dead letters that a muted cause has resolved.
update relet.muted set jobs = jobs + :done, last_at = case when last_at > :at then last_at else :at end
where cause = :cause;
