-- Skip a sleep, extend a wait, and retry a flow from a chosen step. See `flows/waits.py` and `flows/reset.py`.

-- name: step_skip
-- Make an open sleep or wait due now. `Pending.WAKE` wakes the flow, also if it is leaving its worker at this moment.
update relet.step
set due_at = case when due_at < relet.now_us() then due_at else relet.now_us() end, pending = Pending.WAKE, said_by = :by
where job_id = :job_id and round = :round and name = :name and key = :key and state = 'open';

-- name: wait_open
-- tags: bulk
-- Return the open waits for events in a flow's current round, unless the flow is being undone. `coalesce` keeps the
-- planner from step_waits, which holds the waits of every flow.
select s.job_id, s.round, s.name, s.key from relet.flow f join relet.step s on s.job_id = f.job_id and s.round = f.round
where f.job_id = :job_id and f.released = Undo.HELD and s.kind = 'wait' and coalesce(s.state, '') = 'open';

-- name: wait_extend
-- Postpone the timeout of a wait, unless an operator has skipped it. `Pending.LOOKUP` lets the wait take an event that came
-- after its old timeout.
update relet.step set due_at = :due_at, pending = Pending.LOOKUP
where job_id = :job_id and round = :round and name = :name and key = :key and state = 'open' and due_at < :due_at
  and said_by = '';

-- name: step_keep_reset
-- Store the inactive form of a record. `:n` is 1 if the step has succeeded, and so needs a new idempotency key.
insert into relet.step (job_id, round, name, key, seq, kind, state, started_at, tries, doubt, pending, error_kind, error, stack,
                        generation, event_position)
select s.job_id, -s.round, s.name, s.key, s.seq, s.kind, 'done', relet.now_us(), 0, 0, Pending.NOTHING, '', '', '', :n,
       relet.event_mark()
from relet.step s where s.job_id = :job_id and s.round = :round and s.name = :name and s.key = :key
on conflict (job_id, round, name, key) do update
set generation = relet.step.generation + excluded.generation, started_at = excluded.started_at,
    event_position = excluded.event_position;

-- name: flow_mark_reset
update relet.flow set reset_round = round where job_id = :job_id;

-- name: flow_mark_revived
-- Record the step from which a dead flow is being retried, or null for a plain retry.
update relet.flow set revived_from = :label where job_id = :job_id;

-- name: flow_was_revived_from
select 1 from relet.flow f where f.job_id = :job_id and f.revived_from = :label;

-- name: flow_restart_log
-- Log who retried a waiting flow, as `retry_log` does for a dead one.
insert into relet.log_line (job_id, epoch, n, at, level, message, fields)
select :job_id, p.epoch,
       coalesce((select max(l.n) from relet.log_line l where l.job_id = :job_id and l.epoch = p.epoch and l.n >= 0), 0) + 1,
       relet.now_us(), 'info', :message, null
from (select s.epoch from relet.scheduled s where s.job_id = :job_id
      union all select r.epoch from relet.ready r where r.job_id = :job_id
      union all select w.epoch from relet.waiting w where w.job_id = :job_id) p;

-- name: step_generations
-- Return the records of a round that have been reset, each with its generation.
select s.name, s.key, s.generation from relet.step s where s.job_id = :job_id and s.round = 0 - :round;

-- name: wait_start_after_reset
-- Make a new wait hear only the events since the record named `:reset_name` was reset.
update relet.step set event_position = p.position, said_at = p.started_at
from (select s.event_position as position, s.started_at from relet.step s
      where s.job_id = :job_id and s.round = 0 - :round and s.name = :reset_name and s.key = :key) p
where job_id = :job_id and round = :round and name = :name and key = :key and state = 'open' and event_position is null;
