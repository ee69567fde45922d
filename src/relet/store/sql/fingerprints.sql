-- Fingerprints, which identify the versions of a task's argument classes.

-- name: fingerprint_record
insert into relet.task_fingerprint (task, fingerprint, first_seen_at) values (:task, :fingerprint, relet.now_us())
on conflict do nothing;

-- name: fingerprint_times
-- Return when a worker first had this fingerprint, and when the worker of this session started.
select f.first_seen_at, (select coalesce(s.loaded_at, s.started_at) from relet.session s where s.id = :session_id)
from relet.task_fingerprint f where f.task = :task and f.fingerprint = :fingerprint;

-- name: fingerprint_workers
-- Return the queues and fingerprints of the other workers that are taking jobs.
select distinct s.queues, s.fingerprints from relet.session s
where s.ended_at is null and s.boot = relet.boot() and s.lease_until > relet.lease_clock() and s.verb = '' and s.standby = 0
  and s.fingerprints is not null and s.id <> :session_id;
