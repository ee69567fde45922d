-- Find the jobs that a cancellation reaches through flows. See `dependencies/flow_trees.py`, and `Family` in `port/flows.py`.

-- name: tree_to_cancel
-- tags: bulk
-- Return a flow's child jobs that have not succeeded, and whether each is a flow (primary key). A row also has the child's
-- number of claims if it is unfinished and has no cancel request, and its options if it has an undo. An undo job has no tree.
select s.job_id, s.child_id, (select count(*) from relet.flow c where c.job_id = s.child_id),
       case when (select c.job_id from relet.control c where c.job_id = s.child_id) is null then coalesce(
           (select p.epoch from relet.ready p where p.job_id = s.child_id),
           (select p.epoch from relet.waiting p where p.job_id = s.child_id),
           (select p.epoch from relet.scheduled p where p.job_id = s.child_id),
           (select p.epoch from relet.running p where p.job_id = s.child_id)) end,
       (select j.options from relet.job j where j.id = s.child_id and s.undo is not null)
from relet.step s
where s.job_id = :job_id and s.round = (select f.round from relet.flow f where f.job_id = :job_id and f.undoes is null)
  and s.child_id is not null and s.state <> 'done' and s.value is null;

-- name: tree_unfinished
-- Return a flow's child jobs that may be unfinished, and whether each is a flow. Each row goes on with whether the child is
-- unfinished, its undo job if that was released, and whether that job is unfinished.
select c.flow_id, c.id, (select count(*) from relet.flow f where f.job_id = c.id),
       (select j.id from relet.job j where j.id = c.id) is not null
       and coalesce((select e.job_id from relet.finished e where e.job_id = c.id),
                    (select d.job_id from relet.dead d where d.job_id = c.id)) is null,
       c.undo_id,
       (select j.id from relet.job j where j.id = c.undo_id) is not null
       and coalesce((select e.job_id from relet.finished e where e.job_id = c.undo_id),
                    (select d.job_id from relet.dead d where d.job_id = c.undo_id)) is null
from (
    select s.job_id as flow_id, s.child_id as id, (
        select f.undo_id from relet.flow f
        where f.job_id = s.child_id
          and (f.released = Undo.RELEASED
               or (select e.outcome from relet.finished e where e.job_id = s.child_id) = 'cancelled')) as undo_id
    from relet.step s
    where s.job_id = :job_id and s.state <> 'done' and coalesce(s.child_id, s.job_id) <> s.job_id
      and (s.state = 'open' or s.error_kind <> 'JobCancelled'
           or (select f.job_id from relet.flow f where f.job_id = s.child_id) is not null)) c;

-- name: tree_job_stopping
-- tags: bulk
-- Return this job if it is still running although it has a cancel request.
select r.job_id from relet.running r
where r.job_id = :job_id and (select c.job_id from relet.control c where c.job_id = :job_id) is not null;

-- name: tree_undos
-- tags: bulk
-- Return a flow's records that have an undo or a child flow, with whether they have the latter and the former.
select s.job_id, s.child_id, (select count(*) from relet.flow c where c.job_id = s.child_id), s.undo is not null
from relet.step s
where s.job_id = :job_id and s.round > 0
  and (s.undo is not null or (select c.job_id from relet.flow c where c.job_id = s.child_id) is not null);

-- name: undo_held
-- tags: bulk
-- Return a flow with its undo job, if that still waits for the flow's end.
select f.job_id, f.undo_id from relet.flow f
where f.job_id = :job_id
  and (select e.outcome is null from relet.edge e where e.child_id = f.undo_id and e.parent_id = f.job_id);

-- name: tree_fatal_children
-- tags: bulk
-- Return the child jobs that have made a flow fail, and whether each is a flow, except for defects and those with an undo.
select s.job_id, s.child_id, (select count(*) from relet.flow c where c.job_id = s.child_id) from relet.step s
where s.job_id = :job_id and s.round > 0 and s.fatal = 1 and s.state = 'failed' and s.child_id is not null
  and s.defect is null and s.undo is null;

-- name: step_waiting_flow
-- tags: bulk
-- Return the flow that waits for this child job (index step_children), unless it is an undo job.
select s.job_id, s.child_id from relet.step s
where s.child_id = :job_id and s.state = 'open' and (select f.undoes from relet.flow f where f.job_id = s.job_id) is null;

-- name: step_unsuccessful_children
-- tags: bulk
-- Return a flow's child jobs that have not succeeded. A failed one may have been retried.
select s.job_id, s.child_id from relet.step s
where s.job_id = :job_id and s.round = (select f.round from relet.flow f where f.job_id = :job_id)
  and s.child_id is not null and s.state <> 'done';

-- name: step_unsuccessful_flows
-- tags: bulk
-- Return those of `step_unsuccessful_children` that are flows with stored steps (primary key).
select s.job_id, s.child_id from relet.step s
where s.job_id = :job_id and s.round = (select f.round from relet.flow f where f.job_id = :job_id)
  and s.child_id is not null and s.state <> 'done' and (select 1 from relet.flow c where c.job_id = s.child_id) = 1;

-- name: running_task_and_worker_tasks
-- tags: bulk
-- Return a running job with its task, and all the tasks of its worker.
select j.id, j.task, (select s.tasks from relet.session s where s.id = r.session_id)
from relet.running r join relet.job j on j.id = r.job_id where r.job_id = :job_id and j.id = :job_id;

-- name: tree_jobs
-- tags: bulk
-- Return a flow's child jobs, and its undo job once that is due, each with its task and state (primary key). The state is
-- null if the job was deleted, unless it had succeeded.
select c.flow_id, c.job_id, (select count(*) from relet.flow f where f.job_id = c.job_id), c.task,
       coalesce(c.state,
                (select 'ready' from relet.ready p where p.job_id = c.job_id),
                (select p.outcome from relet.finished p where p.job_id = c.job_id),
                (select 'running' from relet.running p where p.job_id = c.job_id),
                (select 'scheduled' from relet.scheduled p where p.job_id = c.job_id),
                (select 'waiting' from relet.waiting p where p.job_id = c.job_id),
                (select 'dead' from relet.dead p where p.job_id = c.job_id))
from (relet.tree_children()) c;

-- name: tree_usage
-- tags: bulk
-- Count the equal usage entries of the jobs that `tree_jobs` returns. Amounts are text, so that the caller can add them exactly.
select u.kind, u.unit, u.amount, count(*)
from (relet.tree_children()) c
lookup join relet.usage u on u.job_id = c.job_id
group by 1, 2, 3;

-- name: tree_own_usage
select u.kind, u.unit, u.amount, count(*) from relet.usage u where u.job_id = :job_id group by 1, 2, 3;

-- name: tree_children
-- tags: macro
select s.job_id as flow_id, s.child_id as job_id, s.task, case when s.state = 'done' then 'succeeded' end as state
from relet.step s
where s.job_id = :job_id and s.round = (select f.round from relet.flow f where f.job_id = :job_id) and s.child_id is not null
union all
select f.job_id, f.undo_id, (select j.task from relet.job j where j.id = f.undo_id), null from relet.flow f
where f.job_id = :job_id and f.undo_id is not null and (select 1 from relet.waiting p where p.job_id = f.undo_id) is null;

-- name: tree_flows
-- tags: bulk
-- Return a flow's child jobs that are flows with stored steps, whatever their state (primary key).
select s.job_id, s.child_id, 1 from relet.step s
where s.job_id = :job_id and s.round = (select f.round from relet.flow f where f.job_id = :job_id)
  and s.child_id is not null and (select 1 from relet.flow c where c.job_id = s.child_id) = 1;
