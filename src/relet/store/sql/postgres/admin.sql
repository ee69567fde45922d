-- name: customer_jobs
-- Do the same as the portable version. One index scan finds all jobs of a state in a third of the time that single
-- lookups take.
with found(state, ids) as materialized (
    select 'waiting', array(select job_id from relet.waiting order by job_id desc limit :cap)
    union all
    select 'scheduled', array(select job_id from relet.scheduled order by job_id desc limit :cap)
    union all
    select 'ready', array(select job_id from relet.ready order by job_id desc limit :cap)
    union all
    select 'running', array(select job_id from relet.running order by job_id desc limit :cap)
    union all
    select 'dead', array(select job_id from relet.dead where resolved = 0 and failed_at >= :since_at order by job_id desc limit :cap)
)
select f.state, j.task, j.args, j.options,
       case when f.state = 'dead' then (select d.error from relet.dead d where d.job_id = j.id) else '' end
from found f cross join lateral (
    select j.id, j.task, j.args, j.options from relet.job j
    where j.id = any(f.ids) and j.id between f.ids[cardinality(f.ids)] and f.ids[1] offset 0) j;

-- name: insight_ids_ending
-- Do the same as the portable version, for ids of the type uuid.
select id from relet.job where id >= :least and id < :before and id::text like :text_like order by id desc limit 100;

-- name: customer_older_jobs
-- Do the same as the portable version. One index scan finds all the jobs, as in `customer_jobs`.
with found(ids) as materialized (
    select case :state
        when 'waiting' then array(select job_id from relet.waiting where job_id <= :job_id order by job_id limit :n)
        when 'scheduled' then array(select job_id from relet.scheduled where job_id <= :job_id order by job_id limit :n)
        when 'ready' then array(select job_id from relet.ready where job_id <= :job_id order by job_id limit :n)
    end
)
select j.task, j.args, j.options
from found f cross join lateral (
    select j.task, j.args, j.options from relet.job j
    where j.id = any(f.ids) and j.id between f.ids[1] and f.ids[cardinality(f.ids)]
      and j.args not like :text_like escape '!' and (j.options is null or j.options not like :text_like escape '!')
    limit :cap) j;
