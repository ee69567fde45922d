-- Order by key with one writer: the order of writing is that of the commits. `keys` is a JSON array.

-- name: order_join
-- To the end of its line, unless an earlier call with the same id has put it there.
update relet.waiting
set order_key = :key, order_place = 1 + coalesce((select max(o.order_place) from relet.waiting o where o.order_key = :key), 0)
where job_id = :job_id and told = 2 and order_key is null;

-- name: fresh_ordered
-- By place: rows of queue, rank, n (rising), job_id, task, needs, since, flags, key.
with e(queue, rank, n, job_id, task, needs, since, flags, key) as (values (?, ?, ?, ?, ?, ?, ?, ?, ?))
insert into relet.waiting (job_id, queue, rank, task, needs, flags, epoch, attempt, crashes, suspicions, releases,
                           edges, told, since, order_key, order_place)
select e.job_id, e.queue, e.rank, e.task, e.needs, e.flags, 0, 0, 0, 0, 0, 1, 2, e.since, e.key,
       e.n + coalesce((select max(o.order_place) from relet.waiting o where o.order_key = e.key), 0)
from e;

-- name: order_open
-- Makes the lines that do not exist, and returns them.
insert or ignore into relet.order_line (key) select value from json_each(:keys) returning key;

-- name: order_lock
-- The line of which this job is the head.
select l.key, l.job_id from relet.order_line l where l.job_id = :job_id;

-- name: order_leave
-- The lines that are to go on without these jobs.
select l.key from (values (:job_id)) e cross join relet.order_line l where l.job_id = e.column1;

-- name: order_advance
-- The first that waits in each line is its head now; null: there is none. With whether nothing else can hold it back (parents, due
-- time, limits, shares), and whether it has been made ready.
update relet.order_line
set job_id = (select w.job_id from relet.waiting w where w.order_key = relet.order_line.key order by w.order_place limit 1)
where key in (select value from json_each(:keys))
returning key, job_id, (
    select w.edges = 1 and w.run_at is null and w.flags & 68 = 0
           and w.queue not in (select q.name from relet.queue q where q.fair = 1)
    from relet.waiting w where w.job_id = relet.order_line.job_id), false;

-- name: order_ready
-- waiting -> ready, for jobs that nothing can hold back, at places that were reserved.
insert into relet.ready (queue, rank, seq, job_id, task, needs, flags, epoch, attempt, crashes, suspicions, releases, ready_at)
select w.queue, w.rank, e.column2, w.job_id, w.task, w.needs, w.flags, w.epoch,
       w.attempt, w.crashes, w.suspicions, w.releases, relet.now_us()
from (values (:job_id, :seq)) e cross join relet.waiting w where w.job_id = e.column1;

-- name: order_close
delete from relet.order_line where key in (select value from json_each(:keys));
