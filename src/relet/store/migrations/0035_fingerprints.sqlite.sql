-- Records which versions of each task's argument classes the workers have had. Older workers do not read any of this.

-- `fingerprints` is a JSON object by task name. `loaded_at` is the start of the process's first session, because a worker
-- that has lost its lease opens a new session with the same code.
alter table relet.session add column fingerprints text;
alter table relet.session add column loaded_at integer;

-- A row is never deleted, because a delayed job may carry its fingerprint for years.
create table relet.task_fingerprint (
    task text not null,
    fingerprint text not null,
    first_seen_at integer not null,
    primary key (task, fingerprint)
) without rowid, strict;
