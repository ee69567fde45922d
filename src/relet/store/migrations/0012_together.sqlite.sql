-- Adds state that web servers share, and the counting of jobs that ended without a worker.

-- Secrets that all processes of a deployment share. The first process that needs one creates it.
create table relet.common_secret (name text not null primary key, secret text not null) without rowid, strict;

-- The time until which one server is handling this request. No other server handles it before then.
alter table relet.once add column held_until integer;

-- Jobs that ended without a worker's settle (cancelled while waiting, skipped, replaced or reclaimed), until they are
-- added to the metrics. Rows are only inserted and deleted, so ending a job never waits for a lock here. `came` names a
-- column of `figure`.
create table relet.uncounted (id integer primary key, queue text not null, task text not null, came text not null) strict;

-- The reason why a limit, or one of its keys, is paused.
alter table relet.limit_rule add column pause_reason text;
alter table relet.gate add column pause_reason text;
