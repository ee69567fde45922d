-- The inbox on SQLite. Text from other programs is read as a blob, because SQLite does not check that it is UTF-8.

-- name: inbox_has_rows
-- tags: macro
-- Test whether `inbox_rows` would return a row.
exists (select 1 from relet.inbox_open_values() o cross join json_each(:tasks) t
        where exists (select 1 from relet.inbox i where i.closed_queue = o.name and i.task = t.value));

-- name: inbox_lock
-- SQLite has a single writer, so it needs no lock.
select 1;

-- name: inbox_rows
-- Return the oldest rows of these tasks that do not wait for a closed queue. Each task's rows are read from the index
-- separately, so that rows that have to wait cost nothing.
-- Only the id and the size in bytes are returned, so that the caller can limit what it loads.
select i.id, coalesce(length(cast(i.args as blob)), 0) + coalesce(length(cast(i.options as blob)), 0)
from relet.inbox i
where i.id in (
    select r.id from relet.inbox_open_values() o cross join json_each(:tasks) t cross join relet.inbox r
    where r.id in (
        select f.id from relet.inbox f
        where f.closed_queue = o.name and f.task = t.value
        order by f.id limit :limit)
    order by r.id limit :limit)
order by i.id;

-- name: inbox_content
select i.id, i.task, cast(i.args as blob), cast(i.options as blob) from relet.inbox i where i.id = :n;

-- name: inbox_groups
-- Count the oldest `:cap` rows by task and by the queue that they wait for.
select cast(i.task as blob), i.closed_queue, count(*), min(i.created_at)
from (select task, closed_queue, created_at from relet.inbox order by id limit :cap) i
group by i.task, i.closed_queue order by 4, 1, 2;
