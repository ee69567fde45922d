-- The PostgreSQL versions of the statements in `../flows.sql` that write step records. Each takes all rows at once, as
-- arrays.

-- name: step_fence
select r.job_id, r.epoch, (select relet.now_us()),
       case when (select exists (select 1 from relet.control)) then (
           select c.reason from relet.control c where c.job_id = r.job_id and c.verb = 'cancel') end
from unnest(:job_ids, :session_ids, :epoch_integers) as w(job_id, session_id, epoch)
cross join lateral (select h.job_id, h.session_id, h.epoch from relet.running h where h.job_id = w.job_id offset 0 for update) r
where r.session_id = w.session_id and r.epoch = w.epoch;

-- name: step_write
insert into relet.step (job_id, round, name, key, seq, kind, state, started_at, ended_at, due_at, tries, doubt, task, args,
                        undo, child_id, batch_id, value, error_kind, error, stack, pending, result_no, defect, naming, retry_state,
                        digest, source_digest, globals_digest, off_path, early_event, breaker, holder_id)
select w.job_id, w.round, w.name, w.key, w.seq, w.kind, w.state, w.started_at, nullif(w.ended_at, 0), nullif(w.due_at, 0),
       w.tries, w.doubt, w.task, w.args, w.undo, nullif(w.child_id, w.job_id), nullif(w.batch_id, w.job_id), w.value,
       w.error_kind, w.error, w.stack, w.pending, nullif(w.result_no, 0), nullif(w.defect, 0), w.naming,
       w.retry_state, nullif(w.digest, 0), nullif(w.source_digest, 0), w.globals_digest,
       nullif(w.off_path, 0), nullif(w.early_event, 0), w.breaker, nullif(w.holder_id, w.job_id)
from unnest(:job_ids, :round_integers, :name_texts, :key_texts, :seq_integers, :kind_texts, :state_texts,
            :started_at_integers, :ended_at_integers, :due_at_integers, :tries_integers, :doubt_integers, :task_texts,
            :args_texts, :undo_texts, :child_ids, :batch_ids, :value_texts, :error_kind_texts, :error_texts, :stack_texts,
            :pending_integers, :result_no_integers, :defect_integers, :naming_integers, :retry_state_texts,
            :digest_integers, :source_digest_integers, :globals_digest_integers, :off_path_integers, :early_event_integers,
            :breaker_texts, :holder_ids)
    as w(job_id, round, name, key, seq, kind, state, started_at, ended_at, due_at, tries, doubt, task, args, undo, child_id,
         batch_id, value, error_kind, error, stack, pending, result_no, defect, naming, retry_state, digest, source_digest,
         globals_digest, off_path, early_event, breaker, holder_id)
on conflict (job_id, round, name, key) do update
set kind = excluded.kind, state = excluded.state, ended_at = excluded.ended_at, due_at = excluded.due_at,
    tries = excluded.tries, doubt = excluded.doubt, task = excluded.task, args = excluded.args, undo = excluded.undo,
    child_id = excluded.child_id, batch_id = excluded.batch_id, value = excluded.value, error_kind = excluded.error_kind,
    error = excluded.error, stack = excluded.stack, pending = excluded.pending, result_no = excluded.result_no,
    defect = excluded.defect, retry_state = excluded.retry_state, breaker = excluded.breaker, holder_id = excluded.holder_id,
    digest = excluded.digest, early_event = coalesce(excluded.early_event, relet.step.early_event)
where relet.step.state = 'open';

-- name: step_done
insert into relet.step (job_id, round, name, key, seq, kind, state, started_at, ended_at, tries, doubt, task, value,
                        error_kind, error, stack, pending, result_no, naming, digest, source_digest, globals_digest)
select w.job_id, w.round, w.name, w.key, w.seq, 'step', 'done', w.started_at, (select relet.now_us()), 0, 0, w.task, w.value,
       '', '', '', Pending.NOTHING, nullif(w.result_no, 0), w.naming, w.digest, w.source_digest, w.globals_digest
from unnest(:job_ids, :round_integers, :name_texts, :key_texts, :seq_integers, :started_at_integers, :task_texts, :value_texts,
            :result_no_integers, :naming_integers, :digest_integers, :source_digest_integers, :globals_digest_integers)
    as w(job_id, round, name, key, seq, started_at, task, value, result_no, naming, digest, source_digest, globals_digest)
on conflict (job_id, round, name, key) do update
set kind = 'step', state = 'done', ended_at = excluded.ended_at, due_at = null, task = excluded.task, value = excluded.value,
    result_no = excluded.result_no, defect = null, digest = excluded.digest
where relet.step.state = 'open';

-- name: is_child_job
-- tags: macro
-- A cast to JSON would fail on unreadable options. A tag or a header may be called "flow" too, so these are removed first.
(strpos(coalesce(j.options, ''), '"flow":"') > 0
 and strpos(regexp_replace(j.options, '"(tags|headers)":\{("([^"\\]|\\.)*".)*', '', 'g'), '"flow":"') > 0);

-- name: flow_begin
insert into relet.flow (job_id, round, since_at, released)
select w.job_id, 1, coalesce(relet.events_since_at(), j.created_at), 0
from unnest(:job_ids) as w(job_id)
cross join lateral (select j.created_at, j.options from relet.job j where j.id = w.job_id limit 1) j
on conflict do nothing;

-- name: flow_flag
update relet.running r set flags = r.flags | w.flags
from unnest(:job_ids, :flags_integers) as w(job_id, flags) where r.job_id = w.job_id;

-- name: step_returned
-- Combine `session_lock_shared`, `step_fence`, `flow_begin`, `flow_flag` and `step_done` in one statement. The first row has
-- the current time. Each further row is a claim that is no longer valid or whose job has a cancel request.
with me as materialized (
    select relet.now_us() as now, count(*) as sessions
    from (select 1 from relet.session s where s.id = :session_id and s.ended_at is null for key share) s),
asked as materialized (
    select w.*, me.now, coalesce(r.session_id = :session_id and r.epoch = w.epoch, false) as stands
    from me cross join lateral unnest(
        -- This condition forces the session's row to be locked first.
        case when me.sessions >= 0 then :job_ids end, :epoch_integers, :first_integers, :round_integers, :name_texts,
        :key_texts, :seq_integers, :started_at_integers, :task_texts, :value_texts, :result_no_integers, :naming_integers,
        :digest_integers, :source_digest_integers, :globals_digest_integers)
        as w(job_id, epoch, first, round, name, key, seq, started_at, task, value, result_no, naming, digest, source_digest,
             globals_digest)
    left join lateral (select h.session_id, h.epoch from relet.running h where h.job_id = w.job_id offset 0 for update) r on true),
firsts as materialized (
    select array_agg(a.job_id) as job_ids from asked a where a.stands and a.first = 1),
begun as (
    insert into relet.flow (job_id, round, since_at, released)
    select f.job_id, 1, coalesce(relet.events_since_at(), j.created_at), 0
    from unnest((select job_ids from firsts)) as f(job_id)
    cross join lateral (select j.created_at, j.options from relet.job j where j.id = f.job_id limit 1) j
    on conflict do nothing),
flagged as (
    update relet.running r set flags = r.flags | Flag.FLOW where r.job_id = any((select job_ids from firsts)::uuid[])),
done as (
    insert into relet.step (job_id, round, name, key, seq, kind, state, started_at, ended_at, tries, doubt, task, value,
                            error_kind, error, stack, pending, result_no, naming, digest, source_digest, globals_digest)
    select a.job_id, a.round, a.name, a.key, a.seq, 'step', 'done', a.started_at, a.now, 0, 0, a.task, a.value,
           '', '', '', Pending.NOTHING, nullif(a.result_no, 0), a.naming, a.digest, a.source_digest, a.globals_digest
    from asked a where a.stands
    on conflict (job_id, round, name, key) do update
    set kind = 'step', state = 'done', ended_at = excluded.ended_at, due_at = null, task = excluded.task, value = excluded.value,
        result_no = excluded.result_no, defect = null, digest = excluded.digest
    where relet.step.state = 'open')
select me.now, null::uuid, null::int8, null::boolean, null::text from me
union all
select null, u.job_id, u.epoch, u.stands, u.reason from (
    select a.job_id, a.epoch, a.stands, case when (select exists (select 1 from relet.control)) then (
        select c.reason from relet.control c where c.job_id = a.job_id and c.verb = 'cancel') end as reason
    from asked a offset 0) u
where not u.stands or u.reason is not null;

-- name: step_value_size
-- tags: macro
-- Unlike `length`, this does not read a value that is stored outside its row.
octet_length(s.value)
