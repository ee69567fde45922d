-- Stores what is needed to show the jobs that are held back, and to tell when they are late. Older workers do not read this.

lock table relet.session, relet.scheduled, relet.waiting, relet.limit_rule, relet.gate in access exclusive mode;

alter table relet.session add column is_burst integer not null default 0;
alter table relet.waiting add column limit_since bigint;
alter table relet.waiting add column key_since bigint;
alter table relet.limit_rule add column paused_at bigint;
alter table relet.limit_rule add column resumed_at bigint;
alter table relet.gate add column paused_at bigint;

-- Counts each queue's postponed jobs, and finds the oldest. Its condition keeps other statements from choosing it.
create index scheduled_held on relet.scheduled (queue, breaker, job_id) where breaker <> '';

-- Counts each queue's jobs by what holds them back, and finds the oldest. See `sql/held_jobs.sql`.
-- Its condition keeps other statements from choosing it.
create index waiting_held on relet.waiting (
    queue,
    (case when limit_name is null then '' when limit_key = '' then 's' || limit_name else 'k' || limit_name end),
    (case when run_at > coalesce(limit_since, since) then run_at else coalesce(limit_since, since) end))
where coalesce(limit_name, order_key) is not null;
