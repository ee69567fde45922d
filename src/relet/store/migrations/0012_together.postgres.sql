-- Adds state that web servers share, and the counting of jobs that ended without a worker.

lock table relet.once, relet.limit_rule, relet.gate in access exclusive mode;

-- Secrets that all processes of a deployment share. The first process that needs one creates it.
create table relet.common_secret (name text collate "C" not null primary key, secret text not null);

-- The time until which one server is handling this request. No other server handles it before then.
alter table relet.once add column held_until bigint;

-- Jobs that ended without a worker's settle (cancelled while waiting, skipped, replaced or reclaimed), until they are
-- added to the metrics. Rows are only inserted and deleted, so ending a job never waits for a lock here. `came` names a
-- column of `figure`.
create table relet.uncounted (
    id bigint generated always as identity primary key, queue text not null, task text not null, came text not null
);
alter table relet.uncounted set (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
    autovacuum_vacuum_cost_delay = 0);

-- The reason why a limit, or one of its keys, is paused.
alter table relet.limit_rule add column pause_reason text;
alter table relet.gate add column pause_reason text;
