-- Queries about lanes. A lane holds the ready jobs of one queue with one priority. `rank` is the negated priority.

-- name: lane_end
-- Return the position of the last ready job in a lane, if it is after `:seq`.
select max(r.seq) from relet.ready r where r.queue = :queue and r.rank = :rank and r.seq > :seq;

-- name: lane_ranks
-- Return the (queue, rank) pairs that have ready jobs, with one index probe per pair regardless of the backlog. A row
-- comparison would be shorter, but SQLite would then scan a whole lane to find the next one.
with recursive name(queue) as (
    select min(r.queue) from relet.ready r
    union all
    select (select min(n.queue) from relet.ready n where n.queue > p.queue) from name p where p.queue is not null
),
pair(queue, rank) as (
    select q.queue, (select min(r.rank) from relet.ready r where r.queue = q.queue) from name q where q.queue is not null
    union all
    select p.queue, (select min(n.rank) from relet.ready n where n.queue = p.queue and n.rank > p.rank)
    from pair p where p.rank is not null
)
select queue, rank from pair where rank is not null order by queue, rank;

-- name: ready_is_large
-- tags: macro
-- Only PostgreSQL keeps deleted rows in a table.
(1 = 0)
