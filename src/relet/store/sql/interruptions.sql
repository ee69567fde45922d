-- Find the jobs whose last run was cut short. See `flows/interruptions.py`.

-- name: interruption_history
-- tags: bulk
-- Return a job's `RunHistory`. The claim of a running job is not counted.
select j.id, j.options,
       coalesce((select max(a.epoch) from relet.attempt a where a.job_id = j.id), 0),
       coalesce((select d.reason from relet.dead d where d.job_id = j.id), ''),
       (select count(*) from relet.finished f where f.job_id = j.id and f.outcome = 'succeeded'),
       (select count(*) from relet.attempt a where a.job_id = j.id and a.outcome in ('lost', 'release', 'cancel'))
from relet.job j where j.id = :job_id;

-- name: interruption_children
-- tags: bulk
-- Return the child jobs of a flow's current round that have not succeeded.
select s.job_id, s.child_id, s.defect from relet.step s
where s.job_id = :job_id and s.round = (select f.round from relet.flow f where f.job_id = :job_id)
  and s.child_id is not null and s.state <> 'done' and s.value is null;
