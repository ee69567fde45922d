-- The inbox on SQLite. Text from other programs is read as a blob, because SQLite does not check that it is UTF-8.

-- name: inbox_has_rows
-- A shared block: whether `inbox_rows` would return a row to a worker that has tried none yet.
exists (select 1 from relet.inbox_open_values() o cross join json_each(:tasks) t
        where exists (select 1 from relet.inbox i where i.closed_queue = o.name and i.task = t.value));

-- name: inbox_lock
-- SQLite has a single writer, so it needs no lock. The second column is the current time.
select 1, relet.now_us();

-- name: inbox_rows
-- Return the oldest rows of these tasks that do not wait for a closed queue. Each task's rows are read from the index
-- separately, so that rows that have to wait cost nothing.
-- A row that waits for newer code is left out if this worker has tried it, unless its wait is over.
select i.id, i.task, cast(i.args as blob), cast(i.options as blob), case when i.closed_queue = :marker then i.created_at end
from relet.inbox i
where i.id in (
    select r.id from relet.inbox_open_values() o cross join json_each(:tasks) t cross join relet.inbox r
    where r.id in (
        select f.id from relet.inbox f
        where f.closed_queue = o.name and f.task = t.value
          and (o.name <> :marker or f.id > :id_after or f.created_at > :tried_at or f.created_at <= :overdue_at)
        order by f.id limit :limit)
    order by r.id limit :limit)
order by i.id;

-- name: inbox_groups
-- Count the oldest `:cap` rows by task and by the queue that they wait for.
select cast(i.task as blob), i.closed_queue, count(*), min(i.created_at)
from (select task, closed_queue, created_at from relet.inbox order by id limit :cap) i
group by i.task, i.closed_queue order by 4, 1, 2;
