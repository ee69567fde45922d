-- Which version of a flow's code may have begun a step that left no record. See `flows/versions.py`.

-- name: version_of_claims
-- Return the claims of a session with its offers, if it has any flow in a version above 1.
select r.job_id, r.epoch, j.task, s.offers
from relet.session s
lookup join relet.running r on r.session_id = s.id
lookup join relet.job j on j.id = r.job_id
where s.id = :session_id and s.offers like '%relet_version=%';

-- name: version_record
update relet.attempt set flow_version = :flow_version where job_id = :job_id and epoch = :epoch;

-- name: version_of_runs
-- Return a job's runs after the claim `:epoch`, each with the offers of its worker if that is still listed.
select a.epoch, a.flow_version, a.outcome, (select s.offers from relet.session s where s.id = a.session_id)
from relet.attempt a where a.job_id = :job_id and a.epoch > :epoch
union all
select r.epoch, null, null, (select s.offers from relet.session s where s.id = r.session_id)
from relet.running r where r.job_id = :job_id;

-- name: version_unrecorded_flows
-- Return the unfinished and dead jobs of a task that were claimed, but have no row in `flow`. This reads all jobs in
-- those states, in one snapshot so that it misses none that is moving.
select j.id, c.epoch, j.options
from (select job_id, epoch from relet.waiting where epoch > 0 and task = :task
      union all select job_id, epoch from relet.scheduled where epoch > 0 and task = :task
      union all select job_id, epoch from relet.ready where epoch > 0 and task = :task
      union all select job_id, epoch from relet.running
      union all select job_id, epoch from relet.dead where coalesce(task, :task) = :task) c
lookup join relet.job j on j.id = c.job_id
where j.task = :task and (select f.job_id from relet.flow f where f.job_id = c.job_id) is null;
