-- Flows: their records, their undo jobs, and how people read them. Flag 512 marks a job with records, 1024 an undo job.

-- name: step_fence
-- The claim, which stands until the commit; and whether someone has asked to cancel the job. PostgreSQL has its own, with a lock.
select r.job_id, r.epoch, relet.now_us(),
       (select c.reason from relet.control c where c.job_id = r.job_id and c.verb = 'cancel')
from (values (:job_id, :session_id, :epoch)) w cross join relet.running r
where r.job_id = w.column1 and +r.session_id = w.column2 and r.epoch = w.column3;

-- name: flow_begin
insert into relet.flow (job_id, round, since_at, released)
select j.id, 1, j.created_at, 0 from (values (:job_id)) w cross join relet.job j where j.id = w.column1
on conflict do nothing;

-- name: flow_flag
update relet.running set flags = flags | :flags where job_id = :job_id;

-- name: flow_reset
update relet.running set attempt = 0, crashes = 0, suspicions = 0 where job_id = :job_id;

-- name: step_write
-- What is done or failed stays as it is. A time of 0 stands for none, and so does the flow's own id for child and batch.
insert into relet.step (job_id, round, name, key, seq, kind, state, started_at, ended_at, due_at, tries, doubt, task, args,
                        undo, child_id, batch_id, value, error_kind, error, stack, pending)
values (:job_id, :round, :name, :key, :seq, :kind, :state, :started_at, nullif(:ended_at, 0), nullif(:due_at, 0), :tries,
        :doubt, :task, :args, :undo, nullif(:child_id, :job_id), nullif(:batch_id, :job_id), :value, :error_kind, :error,
        :stack, :pending)
on conflict (job_id, round, name, key) do update
set kind = excluded.kind, state = excluded.state, ended_at = excluded.ended_at, due_at = excluded.due_at,
    tries = excluded.tries, doubt = excluded.doubt, task = excluded.task, args = excluded.args, undo = excluded.undo,
    child_id = excluded.child_id, batch_id = excluded.batch_id, value = excluded.value, error_kind = excluded.error_kind,
    error = excluded.error, stack = excluded.stack, pending = excluded.pending
where relet.step.state = 'open';

-- name: step_done
-- The same for most records: a step without an undo has returned in its first try.
insert into relet.step (job_id, round, name, key, seq, kind, state, started_at, ended_at, tries, doubt, task, value,
                        error_kind, error, stack, pending)
select column1, column2, column3, column4, column5, 'step', 'done', column6, relet.now_us(), 0, 0, column7, column8, '', '', '', 0
from (values (:job_id, :round, :name, :key, :seq, :started_at, :task, :value)) where true
on conflict (job_id, round, name, key) do update
set kind = 'step', state = 'done', ended_at = excluded.ended_at, due_at = null, task = excluded.task, value = excluded.value
where relet.step.state = 'open';

-- name: step_hold
select s.seq from relet.step s where s.job_id = :job_id and s.round = :round and s.name = :name and s.key = :key
for update;

-- name: step_blame
update relet.step set fatal = 1 where job_id = :job_id and round = :round and name = :name and key = :key;

-- name: step_refuse
-- Once for each event. `said_at` and `event_id` stay: only a later event answers it now.
update relet.step
set state = 'open', value = null, ended_at = null, said_by = '', tries = :tries, error_kind = :error_kind, error = :error,
    args = :args, pending = 1
where job_id = :job_id and round = :round and name = :name and key = :key and tries < :tries;

-- The undo job: it comes after its flow, and is held while that is dead.

-- name: undo_name
update relet.flow set undo_id = :id where job_id = :job_id and undo_id is null
returning job_id, undo_id;

-- name: undo_job
-- Also in a closed queue.
insert into relet.job (id, task, queue, priority, args, options, needs, created_at, trace)
select :id, j.task || '.undo', j.queue, j.priority, '{}', :options, j.needs, relet.now_us(), null
from relet.job j where j.id = :job_id;

-- name: undo_flow
insert into relet.flow (job_id, round, since_at, released, undoes)
select :id, f.round, relet.now_us(), 0, f.job_id from relet.flow f where f.job_id = :job_id;

-- name: undo_waiting
-- Tied from the start: the pointer of its flow is held, and marked in the same transaction.
insert into relet.waiting (job_id, queue, rank, task, needs, flags, epoch, attempt, crashes, suspicions, releases,
                           edges, told, since)
select j.id, j.queue, -j.priority, j.task, j.needs, 1536, 0, 0, 0, 0, 0, 1, 1, relet.now_us()
from relet.job j where j.id = :id;

-- name: undo_edge
insert into relet.edge (child_id, parent_id, place, need, hold, outcome) values (:id, :job_id, 0, 'failure', 1, null);

-- name: undo_needed
-- The flow, if a step or a job with an undo may have had its effect.
select f.job_id from relet.flow f
where f.job_id = :job_id and exists (
    select 1 from relet.step s
    where s.job_id = f.job_id and s.round = f.round and s.undo is not null
      and (s.state = 'done' or s.value is not null or s.doubt = 1 or s.state = 'open' and s.due_at is null));

-- name: undo_unhold
update relet.edge set hold = 0
where parent_id = :job_id and child_id = (select f.undo_id from relet.flow f where f.job_id = :job_id) and outcome is null
returning parent_id;

-- name: undo_released
update relet.flow set released = 1 where job_id = :job_id;

-- A dead flow is retried.

-- name: flow_gave_up
-- Whether the flow of this child job is cancelled or undone, or was undone and has begun anew without it.
select 1 from relet.flow f
where f.job_id = :job_id and f.undoes is null and (
    f.released > 0
    or (select e.outcome from relet.finished e where e.job_id = f.job_id) = 'cancelled'
    or f.round > 1 and not exists (
        select 1 from relet.step s where s.job_id = f.job_id and s.round = f.round and s.child_id = :child_id));

-- name: flow_next_round
update relet.flow set round = round + 1, since_at = relet.now_us(), undo_id = null, released = 0 where job_id = :job_id;

-- name: flow_without_undo
update relet.flow set undo_id = null where job_id = :job_id;

-- name: step_hold_children
-- The open rows of its child jobs, in the order in which ends of jobs lock them.
select s.child_id from relet.step s
where s.job_id = :job_id and s.state = 'open' and s.child_id is not null order by s.child_id
for update;

-- name: step_recovered
-- Child jobs of which it died, and which have succeeded since: see `step_answer_again`.
update relet.step set state = 'done', fatal = 0, error_kind = '', error = '', stack = ''
where job_id = :job_id and round = :round and state = 'failed' and fatal = 1 and value is not null;

-- name: step_reopen
-- What it died of, and child jobs that have failed since, with fresh tries. One that was cancelled, or is gone, is enqueued anew.
update relet.step
set state = 'open', fatal = 0, tries = 0, ended_at = null, due_at = relet.now_us(), pending = 1,
    child_id = (select j.id from relet.job j where j.id = relet.step.child_id and relet.step.error_kind = 'JobFailed')
where job_id = :job_id and round = :round and state = 'failed' and fatal = 1
returning child_id;

-- name: step_undue
-- A child job is waited for without a time, and the flow may catch its failure again.
update relet.step set due_at = null, fatal = 0 where job_id = :job_id and state = 'open' and child_id is not null;

-- Forgetting.

-- name: undo_idle
-- The held undo jobs of flows that were resolved long enough ago, and have nothing to undo (see `undo_needed`).
select (select f.undo_id from relet.flow f where f.job_id = d.job_id) from relet.dead d
where d.resolved = 1 and d.resolved_at < relet.now_us() - :older_us and (
    select w.job_id from relet.flow f join relet.waiting w on w.job_id = f.undo_id
    where f.job_id = d.job_id and f.released = 0 and not exists (
        select 1 from relet.step s
        where s.job_id = f.job_id and s.round = f.round and s.undo is not null
          and (s.state = 'done' or s.value is not null or s.doubt = 1 or s.state = 'open' and s.due_at is null))) is not null
order by d.job_id limit :limit
for update skip locked;

-- name: undo_abandoned
-- A job is cancelled, or about to be erased. If it is an undo job that has not succeeded, its flow remembers that, as
-- released = 2: retention may take the job away without a word.
update relet.flow set released = 2
where job_id = (select u.undoes from relet.flow u where u.job_id = :job_id) and undo_id = :job_id and released = 1
  and (select e.job_id from relet.finished e where e.job_id = :job_id and e.outcome = 'succeeded') is null;

-- name: erase_steps
delete from relet.step where job_id = :job_id;

-- name: erase_flow
delete from relet.flow where job_id = :job_id;

-- name: flow_sweep
-- A page of flows, whether the job of each is still there, and its undo job if that was cancelled and the flow does not know.
select f.job_id, (select count(*) from relet.job j where j.id = f.job_id),
       case when f.released = 1 then (
           select e.job_id from relet.finished e where e.job_id = f.undo_id and e.outcome = 'cancelled') end
from relet.flow f where f.job_id > :past order by f.job_id limit :limit;

-- name: step_overlooked
-- Child jobs of these flows whose end has answered nothing.
select s.child_id from relet.step s
where s.job_id > :past and s.job_id <= :least and s.state = 'open' and s.child_id is not null and s.pending = 0
  and (coalesce((select e.job_id from relet.finished e where e.job_id = s.child_id),
                (select d.job_id from relet.dead d where d.job_id = s.child_id)) is not null
       or (select j.id from relet.job j where j.id = s.child_id) is null);

-- Reading.

-- name: flow_one
select f.job_id, j.task, j.queue, j.created_at, f.round, f.undo_id, f.undoes, f.released
from relet.flow f join relet.job j on j.id = f.job_id where f.job_id = :job_id and j.id = :job_id;

-- name: flow_page
-- The newest first (primary key, backwards). '' stands for any text.
select f.job_id from relet.flow f
where f.job_id < :before and f.undoes is null
  and (select count(*) from relet.job j where j.id = f.job_id and (:task = '' or j.task = :task)) = 1
  and (:done = 1 or (select e.job_id from relet.finished e where e.job_id = f.job_id) is null)
  and (:name_like = '' or exists (
      select 1 from relet.step s
      where s.job_id = f.job_id and s.round = f.round and s.kind = 'wait' and s.state = 'open'
        and lower(s.name) like lower(:name_like) escape '!'))
order by f.job_id desc limit :limit;

-- name: step_all
select s.job_id, s.round, s.name, s.key, s.seq, s.kind, s.state, s.started_at, s.ended_at, s.due_at, s.tries, s.doubt,
       s.task, s.args, s.undo, s.child_id, s.batch_id, s.value, s.error_kind, s.error, s.stack, s.said_by
from relet.step s where s.job_id = :job_id and (:state = '' or s.state = :state);

-- name: step_one
select s.job_id, s.round, s.name, s.key, s.seq, s.kind, s.state, s.started_at, s.ended_at, s.due_at, s.tries, s.doubt,
       s.task, s.args, s.undo, s.child_id, s.batch_id, s.value, s.error_kind, s.error, s.stack, s.said_by
from relet.step s where s.job_id = :job_id and s.round = :round and s.name = :name and s.key = :key;
