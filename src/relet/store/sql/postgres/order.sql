-- Order by key under row locks: see `sqlite/order.sql` for what each statement does. `keys` is a JSON array, and lines are locked in
-- the order of their keys.

-- name: order_join
-- The trigger of this table gives the places, at the commit.
insert into relet.order_arrival (size, keys, job_ids) values (cardinality(:job_ids), to_json(:key_texts)::text, :job_ids);

-- name: order_open
-- A line that exists is locked and not returned: whoever ends its head does so after us, and sees the new jobs.
insert into relet.order_line (key) select k.key from json_array_elements_text(:keys::json) k(key)
on conflict (key) do update set job_id = null where false
returning key;

-- name: order_lock
select l.key, l.job_id from relet.order_line l where l.job_id = any(:job_ids)
-- Sorted after the lookup: by the primary key, all lines would be read.
order by l.key || ''
for update;

-- name: order_leave
-- Locks as above, and at once advances those lines whose next job can be ready; returns the keys of the others. It may not see a job
-- that came while it waited for a line: only `order_advance` can tell that one is empty.
with line as materialized (
    select l.key from relet.order_line l where l.job_id = any(:job_ids) order by l.key || '' for update),
gone as (
    delete from relet.waiting w where w.ctid = any(array(
        select n.ctid from relet.waiting n
        where n.ctid = any(array(
                select (select f.ctid from relet.waiting f where f.order_key = l.key order by f.order_place limit 1) from line l))
          and n.edges = 1 and n.run_at is null and n.flags & 68 = 0
          and n.queue <> all(array(select q.name from relet.queue q where q.fair = 1))
        for update skip locked))
    returning w.*),
readied as (
    insert into relet.ready (queue, rank, seq, job_id, task, needs, flags, epoch, attempt, crashes, suspicions, releases, ready_at)
    select g.queue, g.rank, relet.next_seq(), g.job_id, g.task, g.needs, g.flags, g.epoch,
           g.attempt, g.crashes, g.suspicions, g.releases, (select relet.now_us())
    from gone g),
moved as (
    update relet.order_line l set job_id = g.job_id from gone g where l.key = g.order_key)
select l.key from line l where l.key not in (select g.order_key from gone g);

-- name: order_advance
-- A first one that somebody else holds is neither waited for, since they may want a line, nor overtaken: see `order_close`.
-- It makes those ready itself that nothing else can hold back.
with head as materialized (
    select k.key, w.job_id, w.edges = 1 and w.run_at is null and w.flags & 68 = 0
           and w.queue <> all(array(select q.name from relet.queue q where q.fair = 1)) as plain
    from json_array_elements_text(:keys::json) k(key)
    left join lateral (
        select w.* from relet.waiting w
        where w.ctid = (select f.ctid from relet.waiting f where f.order_key = k.key order by f.order_place limit 1)
        for update skip locked) w on true),
gone as (
    delete from relet.waiting w where w.job_id = any(array(select h.job_id from head h where h.plain)) returning w.*),
readied as (
    insert into relet.ready (queue, rank, seq, job_id, task, needs, flags, epoch, attempt, crashes, suspicions, releases, ready_at)
    select g.queue, g.rank, relet.next_seq(), g.job_id, g.task, g.needs, g.flags, g.epoch,
           g.attempt, g.crashes, g.suspicions, g.releases, (select relet.now_us())
    from gone g),
moved as (
    update relet.order_line l set job_id = h.job_id
    from head h cross join lateral (select o.ctid from relet.order_line o where o.key = h.key limit 1) o
    where l.ctid = o.ctid and h.job_id is not null)
select h.key, h.job_id, h.plain, h.plain from head h;

-- name: order_close
-- Lines in which jobs wait all the same are left to the next tie.
with gone as (
    delete from relet.order_line l where l.key = any(array(select json_array_elements_text(:keys::json))) returning l.key)
insert into relet.order_arrival (size, keys)
select count(*), json_agg(g.key)::text
from gone g cross join lateral (select 1 from relet.waiting w where w.order_key = g.key limit 1) w
having count(*) > 0;

-- name: order_rejoined
select p.id, w.job_id from unnest(:parent_ids) as p(id)
cross join lateral (
    select p.id as job_id
    union all
    select m.job_id from relet.member m
    where m.batch_id = p.id and exists (select 1 from relet.order_line) and not exists (
        select 1 from relet.edge e
        cross join lateral (select 1 from relet.waiting c where c.job_id = e.child_id and c.told = 1 limit 1) c
        where e.parent_id = p.id and e.outcome is null)) j
cross join lateral (
    select w.job_id from relet.waiting w where w.job_id = j.job_id and w.order_key is not null and w.epoch > 0 limit 1) w;

-- name: part_ordered
-- Jobs that wait for nothing but their turn, in an enqueue that commits by itself: they get their places at once, which saves the
-- trigger's second write of each row. `nth_integers` are their places in the call, in the order of their ids.
, said as materialized (select nextval('relet.order_seq') as first, :keys::jsonb as keys),
now as (
    insert into relet.waiting (job_id, queue, rank, task, needs, flags, epoch, attempt, crashes, suspicions, releases,
                               edges, told, since, order_key, order_place)
    select f.id, f.queue, f.rank, f.task, f.needs, :flags, 0, 0, 0, 0, 0, 1, 2, f.created_at, s.keys ->> i.n, s.first + 1 + i.n
    from said s cross join fresh f cross join lateral (select (:nth_integers)[width_bucket(f.id, :sorted_ids)]::integer as n) i),
arrived as (
    insert into relet.order_arrival (size, keys) select cardinality(:new_ids), :keys where not exists (select 1 from closed))
