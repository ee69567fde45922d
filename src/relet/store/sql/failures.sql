-- Statements that describe failed jobs for the dashboard.

-- name: failure_fatal_step
-- tags: bulk
-- Return the first step of a flow's current round whose failure made the flow fail.
select s.job_id, s.name, s.key, s.child_id, s.error_kind, s.error from relet.step s
where s.job_id = :job_id and s.round = (select f.round from relet.flow f where f.job_id = :job_id)
  and s.fatal = 1 and s.state = 'failed'
order by s.seq limit 1;

-- name: failure_count_retrying
-- Take the first `:cap` scheduled jobs, and of those the first `:limit` that have run. Return how many those are, and how
-- many of them wait for a retry. A flow with open steps does so only if one of them is an inline step.
select count(*), count(case when coalesce(
    (select max(case when s.kind = 'step' then 1 else 0 end) from relet.step s where s.job_id = c.job_id and s.state = 'open'),
    c.attempt) > 0 then 1 end)
from (select job_id, attempt from (select job_id, epoch, attempt from relet.scheduled limit :cap) a
      where a.epoch > 0 limit :limit) c;
