lock table relet.session, relet.edge, relet.figure in access exclusive mode;

-- If the server's notification queue is full, a transaction that sends a notification fails at its commit. The queue
-- fills up while any program on the server listens and keeps a transaction open. So no worker is notified while the
-- queue is half full, and polling finds the jobs. Asking how full the queue is also frees the entries that all
-- listeners have read, which nothing else does once it is full.
create function relet.may_ring() returns boolean language sql volatile as $$ select pg_notification_queue_usage() < 0.5 $$;

create or replace function relet.ring() returns trigger language plpgsql as $$
declare
    start uuid;
    kinds integer;
    most bigint;
    woken text;
begin
    if not exists (select 1 from relet.session s where s.asleep = 1 and s.ended_at is null) then
        return null;
    end if;
    start := gen_random_uuid();
    with sleeper as materialized (
        (select s.id, s.queues, s.tasks from relet.session s
         where s.asleep = 1 and s.ended_at is null and s.id >= start and s.lease_until > relet.lease_clock()
         order by s.id limit 64)
        union all
        (select s.id, s.queues, s.tasks from relet.session s
         where s.asleep = 1 and s.ended_at is null and s.id < start and s.lease_until > relet.lease_clock()
         order by s.id limit 64)),
    kind as materialized (
        select f.queue, f.task, count(*) as jobs from (select queue, task from fresh limit 1000) f group by f.queue, f.task)
    select count(distinct (k.queue, k.task)), max(k.jobs), string_agg(distinct replace(s.id::text, '-', ''), ' ')
    into kinds, most, woken
    from kind k cross join lateral (
        select s.id from sleeper s
        where (s.queues = '[]' or s.queues::jsonb ?| array[k.queue, '*']) and s.tasks::jsonb ? k.task
        limit least(k.jobs + 2, 9)) s;
    if woken is not null and relet.may_ring() then
        perform pg_notify('relet_' || tg_table_schema, case when kinds > 8 or most > 6 then '' else woken end);
    end if;
    return null;
end $$;

create or replace function relet.ring_queue(served text) returns void language plpgsql as $$
declare
    woken text;
begin
    select string_agg(replace(s.id::text, '-', ''), ' ') into woken from (
        select s.id from relet.session s
        where s.asleep = 1 and s.ended_at is null and s.lease_until > relet.lease_clock()
          and (s.queues = '[]' or s.queues::jsonb ?| array[served, '*'])
        order by s.id limit 64) s;
    if woken is not null and relet.may_ring() then
        perform pg_notify('relet_' || (select n.nspname from pg_class c join pg_namespace n on n.oid = c.relnamespace
                                       where c.oid = 'relet.session'::regclass), woken);
    end if;
end $$;

-- Jobs suspected of having killed a session's process. The suspicion is dropped if the process turns out to be alive.
create table relet.suspect (session_id uuid not null, job_id uuid not null, primary key (session_id, job_id));
-- This is 1 if the session's process has opened another session since, which proves that it is alive.
alter table relet.session add column lives integer not null default 0;

-- The failed and dead runs that the task ended itself, because of their data or an outside service. They do not count
-- against the health of the worker.
alter table relet.figure add column excused bigint not null default 0;

-- Finished jobs and batches that have more children than one transaction notifies. The children with ids up to `past`
-- have been notified.
create table relet.crowd (
    parent_id uuid not null primary key, past uuid not null, outcome text collate "C" not null
);
-- The index is ordered by child, so that each portion can start where the previous one ended. SQLite's index has this
-- order already.
create index edge_children on relet.edge (parent_id, child_id);
drop index relet.edge_parent;

-- One row with a unique name for this store, so that a receiver of events from several stores can distinguish them.
create table relet.origin (name text not null primary key);
insert into relet.origin (name) values (replace(gen_random_uuid()::text, '-', ''));

-- The outcomes of runs, written with their settles, until they are added to the metrics. Rows are only inserted and
-- deleted, so workers never wait for each other here.
create table relet.ran (
    id bigint generated always as identity primary key, queue text not null, task text not null, came text not null,
    excused bigint not null, n bigint not null
);
alter table relet.ran set (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_cost_delay = 0);

-- The number of the worker's jobs that became dead letters. It is null for a worker that counts only failed runs
-- (`failed`).
alter table relet.session add column dead bigint;
drop view relet.v_workers;
create view relet.v_workers as
    select s.worker as worker_id, s.host as hostname, s.pid, s.queues, s.offers as capabilities,
           to_timestamp(s.renewed_at / 1000000.0) as last_heartbeat,
           case when s.ended_at is not null then 'ended'
                when s.boot <> relet.boot() or s.lease_until <= relet.lease_clock() then 'lapsed'
                else 'active' end as status,
           s.slots as max_jobs, (select count(*) from relet.running r where r.session_id = s.id) as active_jobs,
           s.done as jobs_completed, coalesce(s.dead, s.failed) as jobs_failed, to_timestamp(s.started_at / 1000000.0) as started_at
    from relet.session s;

-- Views of all jobs and of the dead letters, for use at a SQL prompt. `attempts` includes the attempt that is running.
create view relet.v_jobs as
    select j.id, j.task, j.queue, j.priority,
           case when r.job_id is not null then 'running' when y.job_id is not null then 'ready'
                when s.job_id is not null then 'scheduled' when w.job_id is not null then 'waiting'
                when d.job_id is not null then 'dead' else f.outcome end as status,
           coalesce(r.attempt + 1, y.attempt, s.attempt, w.attempt, d.attempt, f.attempt + (f.outcome = 'succeeded')::integer, 0) as attempts,
           coalesce(d.error, f.error, (select a.error from relet.attempt a where a.job_id = j.id order by a.epoch desc limit 1)) as last_error,
           o.worker as locked_by, to_timestamp((o.renewed_at + o.lease_us) / 1000000.0) as locked_until,
           to_timestamp(j.created_at / 1000000.0) as created_at, to_timestamp(s.run_at / 1000000.0) as due_at,
           to_timestamp(coalesce(r.claimed_at, f.started_at) / 1000000.0) as started_at,
           to_timestamp(coalesce(d.failed_at, f.finished_at) / 1000000.0) as ended_at
    from relet.job j
    left join relet.running r on r.job_id = j.id left join relet.ready y on y.job_id = j.id
    left join relet.scheduled s on s.job_id = j.id left join relet.waiting w on w.job_id = j.id
    left join relet.dead d on d.job_id = j.id left join relet.finished f on f.job_id = j.id
    left join relet.session o on o.id = r.session_id;

create view relet.v_dead_letters as
    select d.job_id as id, d.job_id, j.queue as queue_name, j.task, j.args::json as job_data,
           d.reason, d.error as error_message, d.stack as error_stack, d.attempt as attempts_made,
           to_timestamp(d.failed_at / 1000000.0) as failed_at, d.resolved = 1 as resolved,
           to_timestamp(d.resolved_at / 1000000.0) as resolved_at, d.resolved_by, d.notes
    from relet.dead d join relet.job j on j.id = d.job_id;
