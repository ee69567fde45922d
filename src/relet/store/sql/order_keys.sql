-- Order keys. The jobs of one key form a "line" (table `order_line`), whose first job is its "head". A job behind the
-- head is in `waiting` with `Resolution.BEHIND_KEY` and one extra count in `edges`. The statements that advance many keys at once
-- are in each engine's own folder.

-- name: order_arrivals
-- Lock and return arrivals. An arrival lists the order keys of newly enqueued jobs, which may have to be started.
select a.id, a.size from relet.order_arrival a limit :limit
for update skip locked;

-- name: order_arrival_take
delete from relet.order_arrival where id = :id returning keys;

-- name: order_front
-- Make a job the head of its order key when something else may still block it. If it has parents, mark it for
-- dependency resolution.
update relet.waiting
set edges = edges - 1, told = case when edges > 1 then Resolution.PENDING else Resolution.DONE end, order_key = null,
    order_place = null
where job_id = :job_id
returning job_id, flags, edges;

-- name: order_requeue
-- Prepare a retried dead job to rejoin its order key, which has moved on without it.
update relet.waiting set edges = 1, told = Resolution.BEHIND_KEY where job_id = :job_id;

-- name: order_jump
-- Put a job ahead of all jobs that wait for its order key. The caller has locked the job.
update relet.waiting
set order_key = :key, order_place = coalesce((select min(o.order_place) from relet.waiting o where o.order_key = :key), 2) - 1
where job_id = :job_id;

-- name: order_ages
-- Return the enqueue time, id and options of the jobs that wait behind the head of an order key, in their order.
select j.created_at, j.id, j.options from relet.waiting w lookup join relet.job j on j.id = w.job_id
where w.order_key = :key order by w.order_place;

-- name: order_age
select j.created_at, j.id, j.options from relet.job j where j.id = :job_id;

-- name: order_lock_in_line
-- Lock a job if it still waits for its order key. The caller must not have locked an order key.
select w.job_id from relet.waiting w where w.job_id = :job_id and w.order_key is not null for update;

-- name: order_held_back
-- Return the head of an order key if it is waiting for its parents, and try to lock it. The last column is null if
-- another transaction has locked it.
select l.key, w.job_id, (select 1 from relet.waiting h where h.job_id = w.job_id and h.edges > 0 for update skip locked)
from relet.order_line l lookup join relet.waiting w on w.job_id = l.job_id
where l.key = :key and w.edges > 0;

-- name: order_step_back
-- Turn a head back into a job that waits for its order key. This undoes `order_front`.
update relet.waiting set edges = edges + 1, told = Resolution.BEHIND_KEY where job_id = :job_id;

-- name: order_rejoined
-- Return the retried jobs that wait for an order key and are this parent, or members of this batch. A batch that
-- already has a resolved child is skipped, because its jobs were moved to the front when that child was resolved.
select w.job_id, w.job_id from relet.waiting w where w.job_id = :parent_id and w.order_key is not null and w.epoch > 0
union all
select m.batch_id, w.job_id from relet.member m cross join relet.waiting w
where m.batch_id = :parent_id and w.job_id = m.job_id and w.order_key is not null and w.epoch > 0
  and exists (select 1 from relet.order_line) and not exists (
      select 1 from relet.edge e cross join relet.waiting c
      where e.parent_id = :parent_id and e.outcome is null and c.job_id = e.child_id and c.told = Resolution.DONE);

-- name: order_overtaken
-- Return the job if a job ahead of it under its order key has never run, and so may have to wait for parents.
select w.job_id from relet.waiting w
where w.job_id = :job_id and (
    exists (select 1 from relet.waiting o where o.order_key = w.order_key and o.order_place < w.order_place and o.epoch = 0)
    or (select h.edges from relet.waiting h
        where h.job_id = (select l.job_id from relet.order_line l where l.key = w.order_key)) > 0);

-- name: order_lock_waiting
-- Lock a job that waits for its order key, or skip it if another transaction has locked it.
select w.job_id, w.order_key from relet.waiting w where w.job_id = :job_id and w.order_key is not null
for update skip locked;

-- name: order_head_options
-- tags: bulk
select l.key, (select j.options from relet.job j where j.id = l.job_id)
from relet.order_line l where l.key = :key;

-- name: order_heads
-- Return a page of order keys, each with its head, whether that job is dead, and whether it has finished or been
-- deleted.
select l.key, l.job_id,
       (select count(*) from relet.dead d where d.job_id = l.job_id),
       (select count(*) from relet.finished f where f.job_id = l.job_id)
           + 1 - (select count(*) from relet.job j where j.id = l.job_id)
from relet.order_line l where l.key > :after order by l.key limit :limit;

-- Queries for the dashboard and the command line.

-- name: insight_lines
-- Return a page of the order keys that have jobs.
select l.key from relet.order_line l where l.key > :after order by l.key limit :limit;

-- name: insight_lines_blocked
-- Return a page of the order keys that are blocked by a dead job.
select l.key from relet.order_line l
where l.key > :after and exists (select 1 from relet.dead d where d.job_id = l.job_id) order by l.key limit :limit;

-- name: insight_line
-- Return the head of an order key, and a capped count of the jobs behind it.
select l.job_id, (select count(*) from (select 1 from relet.waiting w where w.order_key = :key limit :cap) b)
from relet.order_line l where l.key = :key;

-- name: insight_line_jobs
-- Return the first jobs that wait behind the head of an order key.
select w.job_id from relet.waiting w where w.order_key = :key order by w.order_place limit :limit;

-- name: insight_line_of
-- Return the order key whose head is this job.
select l.key from relet.order_line l where l.job_id = :job_id;

-- name: why_order
-- Return the order key that a job waits for, and how many jobs wait ahead of it, up to a cap.
select w.order_key, (
    select count(*) from (
        select 1 from relet.waiting o where o.order_key = w.order_key and o.order_place < w.order_place limit :cap) a)
from relet.waiting w where w.job_id = :job_id and coalesce(length(w.order_key), -1) >= 0;
