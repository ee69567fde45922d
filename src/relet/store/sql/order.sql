-- Order by key. The statements that advance many lines at once are each engine's own.

-- name: order_arrivals
select a.id, a.size from relet.order_arrival a limit :limit
for update skip locked;

-- name: order_arrival_take
delete from relet.order_arrival where id = :id returning keys;

-- name: order_front
-- A new head that something else may still hold back. One that comes after other jobs is tied to them next.
update relet.waiting
set edges = edges - 1, told = case when edges > 1 then 0 else 1 end, order_key = null, order_place = null
where job_id = :job_id
returning job_id, flags, edges;

-- name: order_requeue
-- A dead job that is retried after its line has gone on: it is about to join it again.
update relet.waiting set edges = 1, told = 2 where job_id = :job_id;

-- name: order_jump
-- Before all that wait in the line, which is locked.
update relet.waiting
set order_key = :key, order_place = coalesce((select min(o.order_place) from relet.waiting o where o.order_key = :key), 2) - 1
where job_id = :job_id;

-- name: order_held_back
-- The head of a line, if it waits for its parents; and again, unless somebody else holds it.
select l.key, w.job_id, (select 1 from relet.waiting h where h.job_id = w.job_id and h.edges > 0 for update skip locked)
from relet.order_line l cross join relet.waiting w where l.key = :key and w.job_id = l.job_id and w.edges > 0;

-- name: order_step_back
-- Undoes `order_front`.
update relet.waiting set edges = edges + 1, told = 2 where job_id = :job_id;

-- name: order_rejoined
-- The retried jobs in lines that are this parent, or of this batch. Those of a batch that had a child before have gone first then.
select w.job_id, w.job_id from relet.waiting w where w.job_id = :parent_id and w.order_key is not null and w.epoch > 0
union all
select m.batch_id, w.job_id from relet.member m cross join relet.waiting w
where m.batch_id = :parent_id and w.job_id = m.job_id and w.order_key is not null and w.epoch > 0
  and exists (select 1 from relet.order_line) and not exists (
      select 1 from relet.edge e cross join relet.waiting c
      where e.parent_id = :parent_id and e.outcome is null and c.job_id = e.child_id and c.told = 1);

-- name: order_overtaken
-- The job, if one before it in its line has never run, and so may have to wait for parents.
select w.job_id from relet.waiting w
where w.job_id = :job_id and (
    exists (select 1 from relet.waiting o where o.order_key = w.order_key and o.order_place < w.order_place and o.epoch = 0)
    or exists (select 1 from relet.order_line l cross join relet.waiting h
               where l.key = w.order_key and h.job_id = l.job_id and h.edges > 0));

-- name: order_hold
select w.job_id, w.order_key from relet.waiting w where w.job_id = :job_id and w.order_key is not null
for update skip locked;

-- name: order_heads
-- A page of lines: whether the head is dead, and whether it has finished or is gone.
select l.key, l.job_id,
       (select count(*) from relet.dead d where d.job_id = l.job_id),
       (select count(*) from relet.finished f where f.job_id = l.job_id)
           + 1 - (select count(*) from relet.job j where j.id = l.job_id)
from relet.order_line l where l.key > :after order by l.key limit :limit;

-- For people.

-- name: insight_lines
select l.key from relet.order_line l where l.key > :after order by l.key limit :limit;

-- name: insight_lines_blocked
select l.key from relet.order_line l
where l.key > :after and exists (select 1 from relet.dead d where d.job_id = l.job_id) order by l.key limit :limit;

-- name: insight_line
select l.job_id, (select count(*) from (select 1 from relet.waiting w where w.order_key = :key limit :cap) b)
from relet.order_line l where l.key = :key;

-- name: insight_line_jobs
select w.job_id from relet.waiting w where w.order_key = :key order by w.order_place limit :limit;

-- name: insight_line_of
select l.key from relet.order_line l where l.job_id = :job_id;

-- name: why_order
-- The line in which a job waits, and how many wait before it there.
select w.order_key, (
    select count(*) from (
        select 1 from relet.waiting o where o.order_key = w.order_key and o.order_place < w.order_place limit :cap) a)
from relet.waiting w where w.job_id = :job_id and w.order_key is not null;
