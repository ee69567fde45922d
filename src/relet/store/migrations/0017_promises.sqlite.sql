-- PostgreSQL's version of this step also guards against a full notification queue, which SQLite does not have.

-- Jobs suspected of having killed a session's process. The suspicion is dropped if the process turns out to be alive.
create table relet.suspect (session_id blob not null, job_id blob not null, primary key (session_id, job_id)) without rowid, strict;
-- This is 1 if the session's process has opened another session since, which proves that it is alive.
alter table relet.session add column lives integer not null default 0;

-- The failed and dead runs that the task ended itself, because of their data or an outside service. They do not count
-- against the health of the worker.
alter table relet.figure add column excused integer not null default 0;

-- Finished jobs and batches that have more children than one transaction notifies. The children with ids up to `past`
-- have been notified.
create table relet.crowd (
    parent_id blob not null primary key, past blob not null, outcome text not null
) without rowid, strict;

-- One row with a unique name for this store, so that a receiver of events from several stores can distinguish them.
create table relet.origin (name text not null primary key) without rowid, strict;
insert into relet.origin (name) values (lower(hex(randomblob(16))));

-- The outcomes of runs, written with their settles, until they are added to the metrics. Rows are only inserted and
-- deleted, so workers never wait for each other here.
create table relet.ran (
    id integer primary key, queue text not null, task text not null, came text not null, excused integer not null, n integer not null
) strict;

-- The number of the worker's jobs that became dead letters. It is null for a worker that counts only failed runs
-- (`failed`).
alter table relet.session add column dead integer;
drop view relet.v_workers;
create view relet.v_workers as
    select s.worker as worker_id, s.host as hostname, s.pid, s.queues, s.offers as capabilities,
           datetime(s.renewed_at / 1000000, 'unixepoch') as last_heartbeat,
           case when s.ended_at is not null then 'ended'
                when s.renewed_at + s.lease_us <= cast((julianday('now') - 2440587.5) * 86400000000 as integer) then 'lapsed'
                else 'active' end as status,
           s.slots as max_jobs, (select count(*) from relet.running r where r.session_id = s.id) as active_jobs,
           s.done as jobs_completed, coalesce(s.dead, s.failed) as jobs_failed, datetime(s.started_at / 1000000, 'unixepoch') as started_at
    from relet.session s;

-- Views of all jobs and of the dead letters, for use at a SQL prompt. `attempts` includes the attempt that is running.
create view relet.v_jobs as
    select lower(hex(j.id)) as id, j.task, j.queue, j.priority,
           case when r.job_id is not null then 'running' when y.job_id is not null then 'ready'
                when s.job_id is not null then 'scheduled' when w.job_id is not null then 'waiting'
                when d.job_id is not null then 'dead' else f.outcome end as status,
           coalesce(r.attempt + 1, y.attempt, s.attempt, w.attempt, d.attempt, f.attempt + (f.outcome = 'succeeded'), 0) as attempts,
           coalesce(d.error, f.error, (select a.error from relet.attempt a where a.job_id = j.id order by a.epoch desc limit 1)) as last_error,
           o.worker as locked_by, datetime((o.renewed_at + o.lease_us) / 1000000, 'unixepoch') as locked_until,
           datetime(j.created_at / 1000000, 'unixepoch') as created_at, datetime(s.run_at / 1000000, 'unixepoch') as due_at,
           datetime(coalesce(r.claimed_at, f.started_at) / 1000000, 'unixepoch') as started_at,
           datetime(coalesce(d.failed_at, f.finished_at) / 1000000, 'unixepoch') as ended_at
    from relet.job j
    left join relet.running r on r.job_id = j.id left join relet.ready y on y.job_id = j.id
    left join relet.scheduled s on s.job_id = j.id left join relet.waiting w on w.job_id = j.id
    left join relet.dead d on d.job_id = j.id left join relet.finished f on f.job_id = j.id
    left join relet.session o on o.id = r.session_id;

create view relet.v_dead_letters as
    select lower(hex(d.job_id)) as id, lower(hex(d.job_id)) as job_id, j.queue as queue_name, j.task, j.args as job_data,
           d.reason, d.error as error_message, d.stack as error_stack, d.attempt as attempts_made,
           datetime(d.failed_at / 1000000, 'unixepoch') as failed_at, d.resolved,
           datetime(d.resolved_at / 1000000, 'unixepoch') as resolved_at, d.resolved_by, d.notes
    from relet.dead d join relet.job j on j.id = d.job_id;
