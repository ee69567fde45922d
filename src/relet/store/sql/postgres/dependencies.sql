-- The PostgreSQL versions of the statements in `../dependencies.sql`, which describes them. Each takes many rows at once, as
-- arrays. Lookups are lateral, so that locks are taken in array order.

-- name: enqueue_edge
insert into relet.edge (child_id, parent_id, place, need, hold, outcome)
select e.child_id, e.parent_id, e.place, e.need, e.hold, null
from unnest(:child_ids, :parent_ids, :place_integers, :need_texts, :hold_integers) as e(child_id, parent_id, place, need, hold)
-- The sort order forces a lookup in the index edge_place. The planner could otherwise hash the whole table.
where e.place < 0 or e.place is distinct from (
    select f.place from relet.edge f where f.child_id = e.child_id and f.place >= e.place order by f.place limit 1)
on conflict do nothing;

-- name: member_new
insert into relet.member (batch_id, job_id) select e.batch_id, e.job_id from unnest(:batch_ids, :job_ids) as e(batch_id, job_id)
on conflict do nothing;

-- name: edge_known
select e.id from unnest(:parent_ids) as e(id)
where coalesce((select 1 from relet.job j where j.id = e.id), (select 1 from relet.batch b where b.id = e.id)) = 1;

-- name: edge_children
select e.child_id, e.parent_id
from unnest(:parent_ids, :outcome_texts, :most_integers) as p(id, outcome, most)
cross join lateral (
    select e.child_id, e.parent_id from relet.edge e
    where e.parent_id = p.id and e.outcome is null
      and (p.outcome <> 'failure' or e.need = 'failure') and not (e.hold = 1 and p.outcome in ('dead', 'retryable'))
    order by e.child_id limit p.most) e;

-- name: waiting_lock
select w.job_id, w.flags
from unnest(:job_ids) as c(id)
cross join lateral (select w.job_id, w.flags from relet.waiting w where w.job_id = c.id limit 1 for update) w;

-- name: waiting_lock_unless_busy
select w.job_id, w.flags
from unnest(:job_ids) as c(id)
cross join lateral (
    select * from (select w.job_id, w.flags from relet.waiting w
                   where w.job_id = c.id and w.flags & Flag.UNIQUE = 0 limit 1 for update) keyless
    union all
    select * from (select w.job_id, w.flags from relet.waiting w where w.job_id = c.id limit 1 for update skip locked) keyed
    limit 1) w;

-- name: edge_busy
select c.id
from unnest(:job_ids) as c(id)
cross join lateral (select e.ctid from relet.edge e where e.child_id = c.id and e.outcome is null offset 0) e
where (select 1 from relet.edge l where l.ctid = e.ctid for update skip locked) is null;

-- name: waiting_count
update relet.waiting w set edges = w.edges - (:done_integers)[array_position(:job_ids, w.job_id)]
where w.job_id = any(:job_ids)
returning w.job_id, w.edges;

-- name: free_scheduled
-- tags: from_waiting adds_scheduled
insert into relet.scheduled (job_id, run_at, queue, rank, task, needs, flags, epoch, attempt, crashes, suspicions, releases)
select w.job_id, w.run_at, w.queue, w.rank, w.task, w.needs, w.flags, w.epoch, w.attempt, w.crashes, w.suspicions, w.releases
from unnest(:job_ids) as c(id)
cross join lateral (select w.* from relet.waiting w where w.job_id = c.id and w.run_at > relet.now_us() limit 1) w;

-- name: free_ready
-- tags: from_waiting adds_ready
insert into relet.ready (queue, rank, seq, job_id, task, needs, flags, epoch, attempt, crashes, suspicions, releases, ready_at)
select w.queue, w.rank, relet.next_seq() * case when w.flags & (Flag.RESUMES | Flag.KEEPS_PLACE) = 0 then 1 else -1 end,
       w.job_id, w.task, w.needs, w.flags, w.epoch,
       w.attempt, w.crashes, w.suspicions, w.releases, relet.now_us()
from unnest(:job_ids) as c(id)
cross join lateral (
    select w.* from relet.waiting w
    where w.job_id = c.id and not exists (select 1 from relet.scheduled s where s.job_id = w.job_id) limit 1) w;

-- name: free_postponed
-- tags: from_waiting adds_scheduled
insert into relet.scheduled (job_id, run_at, queue, rank, task, needs, flags, epoch, attempt, crashes, suspicions, releases)
select w.job_id, w.run_at, w.queue, w.rank, w.task, w.needs, w.flags, w.epoch, w.attempt, w.crashes, w.suspicions, w.releases
from unnest(:job_ids) as c(id) cross join lateral (select w.* from relet.waiting w where w.job_id = c.id limit 1) w;

-- name: free_waiting
-- tags: removes_waiting
delete from relet.waiting w where w.job_id = any(:job_ids);

-- name: job_options
select j.id, j.options
from unnest(:job_ids) as c(id) cross join lateral (select j.id, j.options from relet.job j where j.id = c.id limit 1) j;

-- name: resolve_open_edges
select e.child_id, e.parent_id
from unnest(:job_ids) as c(id)
cross join lateral (
    select e.child_id, e.parent_id from relet.edge e
    where e.child_id = c.id and e.outcome is null
      and e.place >= coalesce((select w.resolve_from from relet.waiting w where w.job_id = c.id), -1) offset 0) e;

-- name: parent_mark_running
update relet.running p set flags = p.flags | Flag.PARENT
where p.job_id = any(array(
    select h.job_id from unnest(:parent_ids) as c(id)
    cross join lateral (select h.job_id from relet.running h where h.job_id = c.id limit 1 for update skip locked) h))
returning p.job_id;
-- name: parent_mark_waiting
update relet.waiting p set flags = p.flags | Flag.PARENT
where p.job_id = any(array(
    select h.job_id from unnest(:parent_ids) as c(id)
    cross join lateral (select h.job_id from relet.waiting h where h.job_id = c.id limit 1 for update skip locked) h))
returning p.job_id;
-- name: parent_mark_scheduled
update relet.scheduled p set flags = p.flags | Flag.PARENT
where p.job_id = any(array(
    select h.job_id from unnest(:parent_ids) as c(id)
    cross join lateral (select h.job_id from relet.scheduled h where h.job_id = c.id limit 1 for update skip locked) h))
returning p.job_id;
-- name: parent_mark_ready
update relet.ready p set flags = p.flags | Flag.PARENT
where p.job_id = any(array(
    select h.job_id from unnest(:parent_ids) as c(id)
    cross join lateral (select h.job_id from relet.ready h where h.job_id = c.id limit 1 for update skip locked) h))
returning p.job_id;

-- name: parent_lock_batch
select b.id, b.ended_at is not null and b.open <= 0, b.dead, b.cancelled + coalesce(b.abandoned, 0)
from unnest(:parent_ids) as c(id)
cross join lateral (select b.* from relet.batch b where b.id = c.id limit 1 for update) b;

-- name: parent_outcome
select f.job_id, f.outcome
from unnest(:parent_ids) as c(id)
cross join lateral (select f.job_id, f.outcome from relet.finished f where f.job_id = c.id limit 1) f;

-- name: parent_exists
select j.id from unnest(:parent_ids) as c(id) cross join lateral (select j.id from relet.job j where j.id = c.id limit 1) j;

-- name: resolve_lock
select w.job_id, w.flags
from unnest(:job_ids) as c(id)
cross join lateral (
    select w.job_id, w.flags from relet.waiting w where w.job_id = c.id and w.told = Resolution.PENDING
           limit 1 for update skip locked) w;

-- name: edge_end_one
-- This never inserts, because each edge is locked first. But unlike an update with a join, an upsert finds its rows by
-- their key even if it was planned for an empty table.
insert into relet.edge as e (child_id, parent_id, place, hold, need, outcome)
select o.child_id, o.parent_id, o.place, o.hold, o.need, case p.outcome when 'retryable' then 'failed' else p.outcome end
from unnest(:child_ids, :parent_ids, :outcome_texts) as p(child_id, parent_id, outcome)
cross join lateral (
    select * from relet.edge o
    where o.child_id = p.child_id and o.parent_id = p.parent_id and o.outcome is null
      and not (o.hold = 1 and p.outcome in ('dead', 'retryable'))
    for no key update) o
on conflict (child_id, parent_id) do update set outcome = excluded.outcome
returning e.child_id, e.parent_id, e.need, e.outcome;

-- name: resolve_done
update relet.waiting w set told = Resolution.DONE, resolve_from = null
where w.job_id = any(:job_ids) returning w.job_id, w.edges;

-- name: part_waiting
-- tags: from_nowhere adds_waiting
-- A part of the bulk enqueue in `enqueue.sql`: insert the `waiting` rows of jobs with dependencies. Each row has the
-- job's number of edges and whether its dependencies are already resolved (`told`).
, due as materialized (
    select f.*, (:edge_integers)[i.n] as edges, (:told_integers)[i.n] as told,
           case when (:run_integers)[i.n] <> :no_run_at then (:run_integers)[i.n]
                when (:delay_integers)[i.n] > 0 then f.created_at + (:delay_integers)[i.n] end as run_at
    from fresh f cross join lateral (select width_bucket(f.id, :sorted_ids) as n) i),
now as (
    insert into relet.waiting (job_id, run_at, queue, rank, task, needs, flags, epoch, attempt, crashes, suspicions, releases,
                               edges, told, since)
    select d.id, d.run_at, d.queue, d.rank, d.task, d.needs, :flags, 0, 0, 0, 0, 0,
           -- An order key counts as one more edge, as in `enqueue_waiting`.
           d.edges + (:flags & Flag.ORDERED) / Flag.ORDERED,
           case when :flags & Flag.ORDERED = 0 then d.told else Resolution.BEHIND_KEY end, d.created_at
    from due d)
