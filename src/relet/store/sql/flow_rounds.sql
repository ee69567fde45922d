-- Start the next round of a flow that has called `flow.again`. See `flows/rounds.py`.

-- name: round_unfinished_child
select s.name, s.key from relet.step s
where s.job_id = :job_id and s.round = :round and s.state = 'open' and s.child_id is not null limit 1;

-- name: cursor_erase_waits
-- Delete the cursors of waits. They are behind the mark that the flow is about to take.
delete from relet.step where job_id = :job_id and round = 0 and name not like '$each:%';

-- name: cursor_open_mailbox
-- Give a mailbox its first cursor, just before the first event that reaches the flow. From now on the cursor decides
-- what the mailbox receives, because the flow's mark may move past unread events.
insert into relet.step (job_id, round, name, key, seq, kind, state, started_at, tries, doubt, pending, error_kind, error, stack,
                        event_position)
select f.job_id, 0, :name, '', 0, 'wait', 'done', relet.now_us(), 0, 0, 0, '', '', '', coalesce(
    (select min(e.position) - 1 from relet.event e where e.name = :event and relet.event_reaches()),
    (select max(e.position) from relet.event e where e.name = :event), 0)
from relet.flow f join relet.job j on j.id = f.job_id where f.job_id = :job_id and j.id = :job_id
on conflict do nothing;

-- name: cursor_advance
-- Move a cursor to the last event that a record has taken, if it has taken one.
insert into relet.step (job_id, round, name, key, seq, kind, state, started_at, tries, doubt, pending, error_kind, error, stack,
                        event_position, said_at, event_id)
select s.job_id, 0, s.name, '', 0, 'wait', 'done', relet.now_us(), 0, 0, 0, '', '', '',
       relet.record_position(), s.said_at, s.event_id
from relet.step s
where s.job_id = :job_id and s.round = :round and s.name = :name and s.key = :key and relet.record_position() is not null
on conflict (job_id, round, name, key) do update
set event_position = excluded.event_position, said_at = excluded.said_at, event_id = excluded.event_id;

-- name: round_advance_mark
-- Move the job's mark to the start of the round that is ending.
update relet.job
set event_mark = (select case when coalesce(f.marked_round, 1) = f.round then coalesce(f.round_mark, relet.job.event_mark) end
                  from relet.flow f where f.job_id = :job_id)
where id = :job_id;

-- name: round_erase_steps
-- Delete the records from before the round that is ending, and all reset records, whose round is negative.
delete from relet.step where job_id = :job_id and round <> 0 and round < :round;

-- name: round_erase_attempts
-- Delete the attempts from before the round that is ending.
delete from relet.attempt where job_id = :job_id and epoch <= (select f.round_epoch from relet.flow f where f.job_id = :job_id);

-- name: round_begin
-- `since_at` follows the mark to the start of the round that is ending. It serves flows without a mark, and older emitters.
update relet.flow
set round = round + 1, marked_round = round + 1, undo_id = null, percent = null, message = null,
    since_at = case when round_at > since_at then round_at else since_at end,
    round_mark = relet.event_mark(), round_at = relet.now_us(), round_epoch = :epoch
where job_id = :job_id;

-- name: round_lock_undo
select w.job_id from relet.waiting w where w.job_id = :job_id for update;

-- Statements for retrying a flow that was undone.

-- name: round_new_mark
update relet.job set event_mark = relet.event_mark() where id = :job_id;

-- name: cursor_erase_all
delete from relet.step where job_id = :job_id and round = 0;
