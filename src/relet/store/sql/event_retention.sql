-- Delete the events that no flow can ask for any more. See `flows/delivery.py`.

-- name: event_any_old
select 1 from (
    select said_at from relet.event where id < :before
    union all
    select said_at from relet.event where id > :past) e
where e.said_at < relet.now_us() - :older_us limit 1;

-- name: event_horizon_start
-- Return the mark and the start that a job would get now.
select relet.event_mark(), relet.now_us();

-- name: event_horizon_page_ends
-- Return the id at which a page of each state would end, or null if the state has no more than one page left.
select (select p.job_id from relet.waiting p where p.job_id > :past order by p.job_id limit 1 offset :limit - 1),
       (select p.job_id from relet.scheduled p where p.job_id > :past order by p.job_id limit 1 offset :limit - 1),
       (select p.job_id from relet.ready p where p.job_id > :past order by p.job_id limit 1 offset :limit - 1),
       (select p.job_id from relet.dead p where p.job_id > :past order by p.job_id limit 1 offset :limit - 1);

-- name: event_horizon_of_jobs
-- Return for each task the lowest mark of its jobs that may still wait for events, and the earliest start among those
-- without a mark or from an outbox. The task is null for jobs that are known to be flows. An undo job waits for no
-- events, and an undone flow takes a new mark if it is retried. One statement reads all states, because jobs move.
select m.task, min(m.mark), min(case when m.mark is null or m.since_at = m.events_since_at then m.since_at end)
from (select case when f.job_id is null then j.task end as task,
             relet.flow_mark() as mark, relet.events_since_at() as events_since_at,
             coalesce(f.since_at, relet.events_since_at(), j.created_at) as since_at
      from (select p.job_id from relet.waiting p where p.job_id > :past and p.job_id <= :id
            union all select p.job_id from relet.scheduled p where p.job_id > :past and p.job_id <= :id
            union all select p.job_id from relet.ready p where p.job_id > :past and p.job_id <= :id
            union all select p.job_id from relet.running p where p.job_id > :past and p.job_id <= :id
            union all select p.job_id from relet.dead p where p.job_id > :past and p.job_id <= :id and p.plain is null) o
      lookup join relet.job j on j.id = o.job_id
      left lookup join relet.flow f on f.job_id = o.job_id
      where f.undoes is null and coalesce(f.released, Undo.HELD) = Undo.HELD) m
group by m.task;

-- name: event_horizon_rerun_page_end
select (select k.job_id from relet.unique_key k where k.job_id > :past order by k.job_id limit 1 offset :limit - 1);

-- name: event_horizon_of_reruns
-- Return the same values for the flows whose reruns have not inherited their cursors yet. A rerun holds a unique key.
select null, relet.flow_mark(), case when relet.flow_mark() is null then f.since_at else relet.flow_events_since() end
from relet.unique_key k
lookup join relet.edge e on e.child_id = k.job_id
lookup join relet.flow f on f.job_id = e.parent_id
lookup join relet.job j on j.id = f.job_id
where k.job_id > :past and k.job_id <= :id and e.place < 0 and relet.must_inherit();

-- name: event_unneeded
-- Return old events that are behind the horizon, except those that a cursor has not passed yet (index step_cursors).
-- A finished flow keeps them for its rerun (index edge_parent). `+ 0` keeps the planner from using edge_place.
select v.id from (
    select id, name, said_at, number, position from relet.event where id < :before
    union all
    select id, name, said_at, number, position from relet.event where id > :past) v
where v.said_at < relet.now_us() - :older_us and v.said_at < :since_at and v.number <= :event_mark
  and not exists (
      select 1 from relet.step c
      where c.round = 0 and c.name = '$each:' || v.name and (v.position is null or v.position > c.event_position)
        and ((select x.job_id from relet.finished x where x.job_id = c.job_id) is null
             or (select 1 from relet.edge e
                 lookup join relet.unique_key k on k.job_id = e.child_id
                 where e.parent_id = c.job_id and e.place + 0 < 0 and relet.must_inherit() limit 1) is not null))
limit :limit;

-- name: erase_event
delete from relet.event where id = :id;

-- name: dead_unmarked
-- Return a page of the dead letters that may be flows and have no records, each with its task.
select d.job_id, d.task from relet.dead d
where d.job_id > :past and d.plain is null and (select f.job_id from relet.flow f where f.job_id = d.job_id) is null
order by d.job_id limit :limit;

-- name: dead_mark_plain
update relet.dead set plain = 1
where job_id = (select d.job_id from relet.dead d where d.job_id = :job_id for update skip locked);
