-- Enqueue: the job itself, then one pointer to it. Repeating it with the same id makes no second pointer.

-- name: enqueue_closed
-- If the queue is closed, by whom; and whether it is shared by tenants.
select q.name, case when q.reopen_at <= relet.now_us() then null else q.closed_by end, q.close_reason, q.fair from relet.queue q
where q.name = :queue and (q.closed_at is not null and (q.reopen_at is null or q.reopen_at > relet.now_us()) or q.fair = 1);

-- name: enqueue_job
insert into relet.job (id, task, queue, priority, args, options, needs, created_at, trace)
values (:id, :task, :queue, :priority, :args, :options, :needs, relet.now_us(), :trace)
on conflict do nothing;

-- name: enqueue_job_if_key
-- Only if the unique key is this job's.
insert into relet.job (id, task, queue, priority, args, options, needs, created_at, trace)
select :id, :task, :queue, :priority, :args, :options, :needs, relet.now_us(), :trace
where exists (select 1 from relet.unique_key k where k.scope = :task and k.key = :key and k.job_id = :id)
on conflict do nothing;

-- name: enqueue_scheduled
-- The pointer of a job that is not due yet; only for a job that is here and has none.
insert into relet.scheduled (job_id, run_at, queue, rank, task, needs, flags, epoch, attempt, crashes, suspicions, releases)
select j.id, coalesce(:run_at, relet.now_us() + :delay_us), j.queue, -j.priority, j.task, j.needs, :flags, 0, 0, 0, 0, 0
from relet.job j
where j.id = :id and coalesce(:run_at, relet.now_us() + :delay_us) > relet.now_us()
  and not exists (select 1 from relet.waiting w where w.job_id = j.id)
  and not exists (select 1 from relet.scheduled s where s.job_id = j.id)
  and not exists (select 1 from relet.ready r where r.job_id = j.id)
  and not exists (select 1 from relet.running r where r.job_id = j.id)
  and not exists (select 1 from relet.finished f where f.job_id = j.id)
  and not exists (select 1 from relet.dead d where d.job_id = j.id);

-- name: enqueue_ready
-- The pointer of every other job, under the same condition.
insert into relet.ready (queue, rank, seq, job_id, task, needs, flags, epoch, attempt, crashes, suspicions, releases, ready_at)
select j.queue, -j.priority, relet.next_seq(), j.id, j.task, j.needs, :flags, 0, 0, 0, 0, 0, relet.now_us()
from relet.job j
where j.id = :id
  and not exists (select 1 from relet.waiting w where w.job_id = j.id)
  and not exists (select 1 from relet.scheduled s where s.job_id = j.id)
  and not exists (select 1 from relet.ready r where r.job_id = j.id)
  and not exists (select 1 from relet.running r where r.job_id = j.id)
  and not exists (select 1 from relet.finished f where f.job_id = j.id)
  and not exists (select 1 from relet.dead d where d.job_id = j.id);

-- name: unique_take
-- The key, if nobody has it, nor that of its next run. The row that is in the way is not locked: its holder may end. Not taken
-- again by a repeat of an enqueue that had succeeded.
insert into relet.unique_key (scope, key, job_id)
select :task, :key, :id
where not exists (select 1 from relet.job j where j.id = :id)
  and not exists (select 1 from relet.unique_key n where n.scope = :task and n.key > :key and n.key < :key_end)
on conflict (scope, key) do nothing;

-- name: unique_untake
-- Unless the job, brought by an earlier call, has ended between our look and the taking.
delete from relet.unique_key
where scope = :task and key = :key and job_id = :id
  and (exists (select 1 from relet.finished f where f.job_id = :id) or exists (select 1 from relet.dead d where d.job_id = :id));

-- name: unique_holder
select k.job_id from relet.unique_key k where k.scope = :task and k.key = :key;

-- name: unique_last
-- Who has a key, or that of its last run.
select k.job_id from relet.unique_key k
where k.scope = :task and k.key >= :key and k.key < :key_end order by k.key desc limit 1;

-- name: unique_known
-- A repeat of an enqueue that had succeeded finds its job.
select j.id from relet.job j where j.id = :id;

-- name: unique_standing
-- For a new job: who has its key, the last one if another is to run after it; where that stands, what may end it before it has
-- run, and whether the new job is here already.
select :new_id, k.job_id, k.key,
       case when w.job_id is not null then 'waiting'
            when s.job_id is not null then 'scheduled'
            when r.job_id is not null then 'ready'
            when u.job_id is not null then 'running' end,
       coalesce(w.flags, s.flags, r.flags, u.flags), coalesce(w.epoch, s.epoch, r.epoch, u.epoch),
       coalesce(w.attempt, s.attempt, r.attempt, u.attempt), coalesce(w.run_at, s.run_at), u.claimed_at, j.created_at,
       relet.now_us(), j.options, j.args,
       (select count(*) from relet.control c where c.job_id = k.job_id and c.verb = 'cancel'),
       (select count(*) from relet.job m where m.id = :new_id),
       w.job_id is not null and exists (
           select 1 from relet.edge d where d.child_id = k.job_id and d.outcome is null and d.need <> 'end')
from relet.unique_key k join relet.job j on j.id = k.job_id
left join relet.waiting w on w.job_id = k.job_id
left join relet.scheduled s on s.job_id = k.job_id
left join relet.ready r on r.job_id = k.job_id
left join relet.running u on u.job_id = k.job_id
where k.scope = :task and k.key >= :key and k.key < :key_end
order by k.key desc limit 1;

-- name: unique_beside
-- Others with a key, or that of its next run, that come neither before nor after this job.
select k.job_id from relet.unique_key k
where k.scope = :task and k.key >= :key and k.key < :key_end and k.job_id <> :job_id
  and not exists (select 1 from relet.edge e where e.child_id = :job_id and e.parent_id = k.job_id)
  and not exists (select 1 from relet.edge e where e.child_id = k.job_id and e.parent_id = :job_id);

-- A holder that waits, whose pointer is locked.

-- name: merge_waiting
-- It is tied anew, with what a call says of it, and behind so many jobs more.
update relet.waiting
set run_at = :run_at, flags = :flags, attempt = :attempt, edges = edges + :edges, told = case told when 2 then 2 else 0 end,
    limit_name = null, limit_key = null, line_place = null
where job_id = :job_id;

-- name: merge_ready
-- What is claimed from now on has what was written of the job. With one writer that is so anyway.
select r.job_id from relet.ready r where r.job_id = :job_id;
