-- The records of a turn, all rows at once.

-- name: step_fence
select r.job_id, r.epoch, (select relet.now_us()),
       (select c.reason from relet.control c where c.job_id = r.job_id and c.verb = 'cancel')
from unnest(:job_ids, :session_ids, :epoch_integers) as w(job_id, session_id, epoch)
cross join lateral (select h.job_id, h.session_id, h.epoch from relet.running h where h.job_id = w.job_id offset 0 for update) r
where r.session_id = w.session_id and r.epoch = w.epoch;

-- name: step_write
insert into relet.step (job_id, round, name, key, seq, kind, state, started_at, ended_at, due_at, tries, doubt, task, args,
                        undo, child_id, batch_id, value, error_kind, error, stack, pending)
select w.job_id, w.round, w.name, w.key, w.seq, w.kind, w.state, w.started_at, nullif(w.ended_at, 0), nullif(w.due_at, 0),
       w.tries, w.doubt, w.task, w.args, w.undo, nullif(w.child_id, w.job_id), nullif(w.batch_id, w.job_id), w.value,
       w.error_kind, w.error, w.stack, w.pending
from unnest(:job_ids, :round_integers, :name_texts, :key_texts, :seq_integers, :kind_texts, :state_texts,
            :started_at_integers, :ended_at_integers, :due_at_integers, :tries_integers, :doubt_integers, :task_texts,
            :args_texts, :undo_texts, :child_ids, :batch_ids, :value_texts, :error_kind_texts, :error_texts, :stack_texts,
            :pending_integers)
    as w(job_id, round, name, key, seq, kind, state, started_at, ended_at, due_at, tries, doubt, task, args, undo, child_id,
         batch_id, value, error_kind, error, stack, pending)
on conflict (job_id, round, name, key) do update
set kind = excluded.kind, state = excluded.state, ended_at = excluded.ended_at, due_at = excluded.due_at,
    tries = excluded.tries, doubt = excluded.doubt, task = excluded.task, args = excluded.args, undo = excluded.undo,
    child_id = excluded.child_id, batch_id = excluded.batch_id, value = excluded.value, error_kind = excluded.error_kind,
    error = excluded.error, stack = excluded.stack, pending = excluded.pending
where relet.step.state = 'open';
