-- An undo job as the successor to the unique key and the order key of its flow. See `dependencies/undo_keys.py`.

-- name: undo_to_release
-- Return the undo job that the end of this flow releases, the flow with its task and options, the options of the undo
-- job, and whether the flow is the head of a line.
select f.undo_id, f.job_id, j.task, j.options, (select u.options from relet.job u where u.id = f.undo_id),
       (select count(*) from relet.order_line l where l.job_id = f.job_id)
from relet.flow f cross join relet.job j
where f.job_id = :job_id and j.id = :job_id
  and (f.released = Undo.RELEASED or (select e.outcome from relet.finished e where e.job_id = :job_id) = 'cancelled')
  and (select e.outcome is null from relet.edge e where e.child_id = f.undo_id and e.parent_id = :job_id);

-- name: undo_add_flags
update relet.waiting set flags = flags | :flags where job_id = :job_id returning job_id;

-- name: undo_take_key
-- Store the flow's unique key under the task name of its undo job. If another undo job holds it, that one keeps it.
insert into relet.unique_key (scope, key, job_id) values (:task, :key, :job_id) on conflict do nothing;

-- name: undo_with_key
-- Return the holder of a unique key if it is an undo job.
select k.job_id from relet.unique_key k
where k.scope = :task and k.key = :key and (select f.undoes from relet.flow f where f.job_id = k.job_id) is not null;

-- name: undo_of_flow
-- Return the flow that this job undoes.
select f.undoes from relet.flow f where f.job_id = :job_id and f.undoes is not null;

-- name: undo_dead_flow
-- Return this undo job with its flow and that flow's options, if the flow is an unresolved dead letter.
select f.job_id, f.undoes, (select j.options from relet.job j where j.id = f.undoes) from relet.flow f
where f.job_id = :job_id and (select d.resolved from relet.dead d where d.job_id = f.undoes) = 0;

-- name: flow_unique_key
-- Return a job with its task, and its options, which hold its unique key.
select j.id, j.task, j.options from relet.job j where j.id = :job_id;

-- name: order_pass
-- Replace the head of a line with the job `:id`. The caller has locked the line.
update relet.order_line set job_id = :id where job_id = :job_id;
