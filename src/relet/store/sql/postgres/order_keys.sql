-- Order keys on PostgreSQL, with row locks. `../sqlite/order_keys.sql` describes what each statement does. `:keys` is a JSON
-- array, and order keys are locked in sorted order.

-- name: order_join
-- A trigger on `order_arrival` assigns the jobs their positions at commit time.
insert into relet.order_arrival (size, keys, job_ids) values (cardinality(:job_ids), to_json(:key_texts)::text, :job_ids);

-- name: order_open
-- An existing order key is locked but not returned. A transaction that ends its head job therefore waits for this one,
-- and then sees the new jobs.
insert into relet.order_line (key) select k.key from json_array_elements_text(:keys::json) k(key)
on conflict (key) do update set job_id = null where false
returning key;

-- name: order_lock
select l.key, l.job_id from relet.order_line l where l.job_id = any(:job_ids)
-- The expression makes the sort follow the lookup. Sorting by the primary key would read all order keys.
order by l.key || ''
for update;

-- name: order_leave
-- tags: removes_waiting adds_ready
-- Lock the order keys as `order_lock` does, advance the keys whose next job can become ready at once, and return the
-- other keys. This statement may miss a job that arrived while it waited for a lock, so only `order_advance` can decide
-- that a key has no jobs left.
with line as materialized (
    select l.key from relet.order_line l where l.job_id = any(:job_ids) order by l.key || '' for update),
gone as (
    delete from relet.waiting w where w.ctid = any(array(
        select n.ctid from relet.waiting n
        where n.ctid = any(array(
                select (select f.ctid from relet.waiting f where f.order_key = l.key order by f.order_place limit 1) from line l))
          and n.edges = 1 and n.run_at is null and n.flags & (Flag.UNIQUE | Flag.GATED | Flag.FAIR) = 0
          and n.queue <> all(array(select q.name from relet.queue q where q.fair = 1))
        for update skip locked))
    returning w.*),
readied as (
    insert into relet.ready (queue, rank, seq, job_id, task, needs, flags, epoch, attempt, crashes, suspicions, releases, ready_at)
    select g.queue, g.rank, relet.next_seq(), g.job_id, g.task, g.needs, g.flags, g.epoch,
           g.attempt, g.crashes, g.suspicions, g.releases, (select relet.now_us())
    from gone g),
moved as (
    update relet.order_line l set job_id = ((select jsonb_object_agg(g.order_key, g.job_id) from gone g) ->> l.key)::uuid
    where l.key = any(array(select g.order_key from gone g)))
select l.key from line l where l.key not in (select g.order_key from gone g);

-- name: order_advance
-- tags: removes_waiting adds_ready
-- Also make each new head ready if nothing else can block it. If another transaction has locked the first job, that job
-- is not overtaken. It is not waited for either, because that transaction may need an order key that this one holds.
-- `order_close` handles such keys.
with head as materialized (
    select k.key, w.job_id, w.edges = 1 and w.run_at is null and w.flags & (Flag.UNIQUE | Flag.GATED | Flag.FAIR) = 0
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
-- Delete these order keys. A key that still has waiting jobs is recorded as a new arrival, so that the next dependency
-- resolution starts it again.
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
        cross join lateral (select 1 from relet.waiting c where c.job_id = e.child_id and c.told = Resolution.DONE limit 1) c
        where e.parent_id = p.id and e.outcome is null)) j
cross join lateral (
    select w.job_id from relet.waiting w where w.job_id = j.job_id and coalesce(length(w.order_key), -1) >= 0 and w.epoch > 0 limit 1) w;

-- name: part_ordered
-- tags: from_nowhere adds_waiting
-- A part of the bulk enqueue in `enqueue.sql`, for jobs that wait only for their order key, in an enqueue that commits
-- by itself. The jobs get their positions at once, which saves the trigger's second write of each row. `:nth_integers`
-- holds each job's index in the call, sorted by job id.
, said as materialized (select nextval('relet.order_seq') as first, :keys::jsonb as keys),
now as (
    insert into relet.waiting (job_id, queue, rank, task, needs, flags, epoch, attempt, crashes, suspicions, releases,
                               edges, told, since, order_key, order_place)
    select f.id, f.queue, f.rank, f.task, f.needs, :flags, 0, 0, 0, 0, 0, 1, Resolution.BEHIND_KEY, f.created_at,
           s.keys ->> i.n, s.first + 1 + i.n
    from said s cross join fresh f cross join lateral (select (:nth_integers)[width_bucket(f.id, :sorted_ids)]::integer as n) i),
arrived as (
    insert into relet.order_arrival (size, keys) select cardinality(:new_ids), :keys where not exists (select 1 from closed))
