-- Bulk enqueue on PostgreSQL: all jobs of a call in one statement, which `postgres/enqueue.py` composes from the
-- `part_` fragments. An empty array means null for every job.

-- name: part_queues
-- Find a queue that is closed, or that uses fair share although these jobs do not. The caller then writes them again
-- with fair share.
with refusal as materialized (
    select q.name, case when q.reopen_at <= relet.now_us() then null else q.closed_by end as closed_by, q.close_reason from relet.queue q
    where q.name = any(:name_texts) and (q.closed_at is not null and (q.reopen_at is null or q.reopen_at > relet.now_us())
                                         or q.fair = 1 and :flags & Flag.FAIR = 0)
    order by q.closed_at is null, q.name limit 1),

-- name: part_keyless
closed as (select * from refusal),

-- name: part_keyed
-- Take the idempotency key of a single job. If that fails for any reason, `closed` has a row without a name.
keyed as (
    insert into relet.idempotency_key (key, job_id) select :idempotency_key, (:new_ids)[1] where not exists (select 1 from refusal)
    on conflict do nothing returning 1),
closed as (select null::text as name, null::text as closed_by, null::text as close_reason where not exists (select 1 from keyed)),

-- name: part_fresh
-- Insert the new jobs, unless `closed` has a row. Only inserted jobs get a state row.
clock as materialized (select relet.now_us() as now),
fresh as (
    insert into relet.job (id, task, queue, priority, args, options, needs, created_at, trace)
    select e.id, coalesce(e.task, :task), coalesce(e.queue, :queue), coalesce(e.priority, :priority),
           coalesce(e.args, :args), e.options, e.needs, clock.now, e.trace
    from clock cross join unnest(:new_ids, :task_texts, :queue_texts, :priority_integers, :args_texts, :options_texts,
                                 :needs_texts, :trace_texts) as e(id, task, queue, priority, args, options, needs, trace)
    where not exists (select 1 from closed)

-- name: part_repeatable
-- Ignore jobs that already exist. This costs a third more per job, so the first attempt omits it and fails as a whole
-- on a duplicate.
on conflict do nothing

-- name: part_inserted
    returning id, task, queue, -priority as rank, needs, created_at, relet.copy_of(args, options, needs) as copy)

-- name: part_due
-- tags: from_nowhere adds_scheduled adds_ready
-- Put each job into `scheduled` or `ready` by its due time, which is an absolute time or a delay from now. The ids are
-- sorted, so a job's index in the arrays is found by binary search, which does not depend on the query plan.
, due as materialized (
    select f.*, case when (:run_integers)[i.n] <> :no_run_at then (:run_integers)[i.n]
                     else f.created_at + (:delay_integers)[i.n] end as run_at
    from fresh f cross join lateral (select width_bucket(f.id, :sorted_ids) as n) i),
later as (
    insert into relet.scheduled (job_id, run_at, queue, rank, task, needs, flags, epoch, attempt, crashes, suspicions, releases)
    select d.id, d.run_at, d.queue, d.rank, d.task, d.needs, :flags, 0, 0, 0, 0, 0
    from due d where d.run_at > d.created_at),
now as (
    insert into relet.ready (queue, rank, seq, job_id, task, needs, flags, epoch, attempt, crashes, suspicions, releases, ready_at)
    select d.queue, d.rank, relet.next_seq(), d.id, d.task, d.needs, :flags, 0, 0, 0, 0, 0, d.created_at
    from due d where d.run_at <= d.created_at)

-- name: part_ready
-- tags: from_nowhere adds_ready
-- Make all inserted jobs ready at once.
, now as (
    insert into relet.ready (queue, rank, seq, job_id, task, needs, flags, epoch, attempt, crashes, suspicions, releases, ready_at,
                             args)
    select f.queue, f.rank, relet.next_seq(), f.id, f.task, f.needs, :flags, 0, 0, 0, 0, 0, f.created_at, f.copy
    from fresh f)

-- name: part_closed
-- Return the queue that caused the whole call to be refused, if any. For a fair-share queue, `closed_by` is null.
select c.name, c.closed_by, c.close_reason from closed c

-- name: enqueue_one
-- tags: from_nowhere adds_ready
-- Enqueue one new job that is due at once. This is the most common call, and costs half as much as the bulk statement.
with closed as materialized (
    select q.name, case when q.reopen_at <= relet.now_us() then null else q.closed_by end as closed_by, q.close_reason from relet.queue q
    where q.name = :queue and (q.closed_at is not null and (q.reopen_at is null or q.reopen_at > relet.now_us()) or q.fair = 1)),
fresh as (
    insert into relet.job (id, task, queue, priority, args, options, needs, created_at, trace)
    select :id, :task, :queue, :priority, :args, :options, :needs, relet.now_us(), :trace
    where not exists (select 1 from closed)
    returning id, task, queue, -priority as rank, needs, created_at, relet.copy_of(args, options, needs) as copy),
now as (
    insert into relet.ready (queue, rank, seq, job_id, task, needs, flags, epoch, attempt, crashes, suspicions, releases, ready_at,
                             args)
    select f.queue, f.rank, relet.next_seq(), f.id, f.task, f.needs, :flags, 0, 0, 0, 0, 0, f.created_at, f.copy
    from fresh f)
select c.name, c.closed_by, c.close_reason from closed c;

-- name: enqueue_single
-- tags: from_nowhere adds_waiting adds_scheduled adds_ready
-- Enqueue one job with a unique key or keyed limits, or in the caller's transaction. See `jobs/single_enqueue.py`.
-- A unique job in a transaction with an old snapshot is not written, and no row is returned. See `unique_known`.
select outcome, holder, holder_options, notifications
from relet.enqueue_single(:id, :task, :queue, :priority, :args, :options, :needs, :trace, :flags, :run_at, :delay_us,
                          :key, cast(:limits as jsonb), :head_start_us, :admit = 1, :hold = 1)
where :key is null or current_setting('transaction_isolation') = 'read committed';

-- name: enqueue_single_once
-- tags: from_nowhere adds_waiting adds_scheduled adds_ready
-- Do the same for a job with an idempotency key.
select outcome, holder, holder_options, notifications
from relet.enqueue_single_once(:idempotency_key, :id, :task, :queue, :priority, :args, :options, :needs, :trace, :flags,
                               :run_at, :delay_us, :key, cast(:limits as jsonb), :head_start_us, :admit = 1, :hold = 1)
where :key is null or current_setting('transaction_isolation') = 'read committed';

-- name: idempotency_repeat
-- Return the other job that has this key. The message makes the commit wait for the synchronous standby, which may not
-- have that job yet.
select k.job_id, case when current_setting('synchronous_standby_names') <> '' then pg_logical_emit_message(true, 'relet', '') is null end
from relet.idempotency_key k where k.key = :idempotency_key and k.job_id <> :id;

-- name: unique_lock
select held_task, held_key from relet.lock_unique_keys(:task_texts, :key_texts, :if_free_integers);

-- name: unique_known
-- If the job exists, return whether this transaction reads from an old snapshot, and the job's due time. An old snapshot
-- hides the next runs that were committed after it was taken.
select current_setting('transaction_isolation') <> 'read committed',
       (select s.run_at from relet.scheduled s where s.job_id = j.id)
from relet.job j where j.id = :id;

-- name: enqueue_single_exists
-- Look for the newer of the two functions.
select exists (
    select 1 from pg_proc p join pg_namespace n on n.oid = p.pronamespace
    where p.proname = 'enqueue_single_once' and n.nspname = :schema and has_schema_privilege(n.oid, 'usage'));

-- name: bulk_known
-- Return the jobs that an earlier call with the same ids has already inserted.
select j.id from unnest(:new_ids) as e(id) cross join lateral (select j.id from relet.job j where j.id = e.id limit 1) j;

-- name: bulk_take
-- Take each locked key for its job if it is free and has no next run, and return the keys that were taken. A conflicting
-- row is not locked, so its holder can still end. A transaction with an old snapshot takes no key here. See `unique_known`.
insert into relet.unique_key (scope, key, job_id)
select e.scope, e.key, e.job_id from unnest(:scope_texts, :key_texts, :new_ids) as e(scope, key, job_id)
where current_setting('transaction_isolation') = 'read committed' and not exists (
    select 1 from relet.unique_key n where n.scope = e.scope and n.key > e.key and n.key < e.key || ' ')
on conflict (scope, key) do nothing
returning scope, key, job_id;

-- name: unique_holder_state
select e.id, k.job_id, k.key, p.state, p.flags, p.epoch, p.attempt, p.run_at, p.claimed_at, j.created_at,
       relet.now_us(), j.options, j.args,
       (select count(*) from relet.control c where c.job_id = k.job_id and c.verb = 'cancel'),
       (select count(*) from relet.job m where m.id = e.id),
       p.state = 'waiting' and exists (
           select 1 from relet.edge d where d.child_id = k.job_id and d.outcome is null and d.need <> 'end' offset 0)
from unnest(:new_ids, :task_texts, :key_texts, :key_end_texts) as e(id, task, key, key_end)
cross join lateral (
    select k.job_id, k.key from relet.unique_key k
    where k.scope = e.task and k.key >= e.key and k.key < e.key_end order by k.key desc limit 1) k
cross join lateral (select j.created_at, j.options, j.args from relet.job j where j.id = k.job_id limit 1) j
left join lateral (
    select 'waiting' as state, w.flags, w.epoch, w.attempt, w.run_at, null::bigint as claimed_at
    from relet.waiting w where w.job_id = k.job_id
    union all
    select 'scheduled', s.flags, s.epoch, s.attempt, case when s.breaker is null then s.run_at end, null
    from relet.scheduled s where s.job_id = k.job_id
    union all
    select 'ready', r.flags, r.epoch, r.attempt, null, null from relet.ready r where r.job_id = k.job_id
    union all
    select 'running', u.flags, u.epoch, u.attempt, null, u.claimed_at from relet.running u where u.job_id = k.job_id
    limit 1) p on true;

-- name: merge_ready
-- tags: removes_ready adds_ready
-- Delete and reinsert the job's `ready` row at the same position. A claim with an older snapshot would read the job's
-- old arguments, and now finds its row deleted instead.
with gone as (delete from relet.ready r where r.job_id = :job_id returning r.*)
insert into relet.ready select * from gone;
