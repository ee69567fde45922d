-- The handlers `on_failure` and `on_cancel`, and the notices from which they are made. See `jobs/end_notices.py` and
-- `jobs/handlers.py`.

-- name: end_notice_page
-- Return the next due notices after the job `:past`, except those of deleted jobs.
select n.job_id from relet.end_notice n
where n.job_id > :past and n.due_at = 0 and (select j.id from relet.job j where j.id = n.job_id) is not null
order by n.job_id limit :limit;

-- name: end_notice_job
-- tags: bulk always_decrypted
-- Describe the job of a due notice, with its state and the time of its end if it is dead or cancelled.
select j.id, j.task, j.queue, j.priority, j.args, j.options, n.is_muted,
       coalesce((select 'dead' from relet.dead d where d.job_id = :job_id),
                (select f.outcome from relet.finished f where f.job_id = :job_id and f.outcome = 'cancelled')),
       coalesce((select d.failed_at from relet.dead d where d.job_id = :job_id),
                (select f.finished_at from relet.finished f where f.job_id = :job_id))
from relet.end_notice n
lookup join relet.job j on j.id = :job_id
where n.job_id = :job_id and n.due_at = 0;

-- name: end_notice_lock
-- tags: bulk
select n.job_id from relet.end_notice n where n.job_id = :job_id for update skip locked;

-- name: end_notice_erase
-- tags: bulk
delete from relet.end_notice where job_id = :job_id;

-- name: end_notice_mute
-- Keep a job's handlers from starting, whether it has ended already or will end later.
insert into relet.end_notice (job_id, task, due_at, is_muted)
select j.id, j.task, :never_at, 1 from relet.job j where j.id = :job_id and relet.has_handlers()
on conflict (job_id) do update set is_muted = 1;

-- name: end_notice_shelve
-- tags: bulk
-- Set a notice aside. It is due again if the job ends badly once more, or if its retry is undone.
update relet.end_notice set due_at = :never_at where job_id = :job_id;

-- name: end_notice_unshelve
-- tags: bulk
update relet.end_notice as n set due_at = 0
where job_id = :job_id and (select 1 from relet.job j where j.id = n.job_id and relet.has_handlers()) = 1;

-- name: end_notice_of_task
-- Return the jobs of a task whose handler may be about to be enqueued, with their options.
select j.id, j.options from relet.end_notice n
lookup join relet.job j on j.id = n.job_id
where n.task = :task and n.due_at = 0 and relet.has_handlers();

-- name: end_notice_prune
-- Delete the notices of deleted jobs.
delete from relet.end_notice where job_id in (
    select n.job_id from relet.end_notice n where (select j.id from relet.job j where j.id = n.job_id) is null
    limit :limit for update of n skip locked);

-- name: has_handlers
-- tags: macro
j.options like '%"handlers":{%'

-- name: awaits_handler
-- tags: macro
-- Select a row if the handler of the job `{id}` has yet to be enqueued. On PostgreSQL, the function `staying` applies the
-- same rule to a whole day.
select 1 from relet.end_notice n
where n.job_id = {id} and n.due_at = 0 and (select 1 from relet.job j where j.id = n.job_id and relet.has_handlers()) = 1;

-- name: handler_add
insert into relet.handler (job_id, ended_id, task, key) values (:job_id, :parent_id, :task, :key);

-- name: handler_of_job
-- tags: bulk
-- Return a job with each of its unfinished handlers.
select h.ended_id, h.job_id from relet.handler h where h.ended_id = :job_id and relet.is_unfinished_handler();

-- name: handler_of_key
-- Return `:job_id` with each unfinished handler of the jobs that had this unique key.
select :job_id, h.job_id from relet.handler h where h.task = :task and h.key = :key and relet.is_unfinished_handler();

-- name: is_unfinished_handler
-- tags: macro
(select j.id from relet.job j where j.id = h.job_id) is not null
and (select f.job_id from relet.finished f where f.job_id = h.job_id) is null
and (select d.job_id from relet.dead d where d.job_id = h.job_id) is null

-- name: handler_erase
-- tags: bulk
delete from relet.handler where job_id = :job_id;

-- name: handler_prune
-- Delete the rows of the handlers that can never run again.
delete from relet.handler where job_id in (
    select h.job_id from relet.handler h
    where (select j.id from relet.job j where j.id = h.job_id) is null
       or (select f.job_id from relet.finished f where f.job_id = h.job_id) is not null
    limit :limit for update of h skip locked);
