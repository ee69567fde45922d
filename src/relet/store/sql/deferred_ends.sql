-- Notes of ended jobs that their schedule or batch has yet to count. See `dependencies/deferred_ends.py`. A note expires
-- after a year.

-- name: deferred_batch_add
-- Write a note for a batch, and return a row if the batch exists. Only PostgreSQL does this.
select :key where false;

-- name: deferred_run_add
-- The field begins with the time, so that a schedule's runs are counted in the order in which they ended.
insert into relet.adapter_value (key, field, value, expires_at)
values (:key, relet.now_us() || ' ' || :run, '', relet.now_us() + 31536000000000)
on conflict do nothing;

-- name: deferred_keys
select distinct v.key from relet.adapter_value v where v.key > 'deferred-end:' and v.key < 'deferred-end;';

-- name: deferred_take
-- Delete and return the notes of a schedule or batch, which the caller has locked.
delete from relet.adapter_value where key = :key returning field;

-- name: schedule_lock_unless_busy
-- Return whether another transaction is saving or deleting a schedule, and whether the schedule has notes. This lock
-- conflicts only with `schedule_lock_for_change`, so an update that follows it waits only for Relet's own transactions.
select exists (select 1 from relet.schedule s where s.name = :schedule)
       and (select 1 from relet.schedule s where s.name = :schedule for key share skip locked) is null,
       exists (select 1 from relet.adapter_value v where v.key = :key);
