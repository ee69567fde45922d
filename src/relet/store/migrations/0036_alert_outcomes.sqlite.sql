-- Records what alerts need in order to tell whether work moves, and adds silences. Older workers do not read any of this.

-- A JSON object with the timeout of each of the worker's tasks that has one. It is null for an older worker.
alter table relet.session add column timeouts text;

-- When the run last reported progress.
alter table relet.running add column progress_at integer;

-- When a run of the task last ended, when one last succeeded, and when the current series of failed runs began.
alter table relet.figure add column ran_at integer;
alter table relet.figure add column succeeded_at integer;
alter table relet.figure add column failing_since integer;

-- While `check_token` equals `token`, the next check is at `check_at`, and `next_at` only keeps older processes away.
alter table relet.alert_channel add column check_at integer;
alter table relet.alert_channel add column check_token blob;

-- The problems for which an operator has turned alerts off for a time.
create table relet.silence (
    problem text not null primary key,
    until_at integer not null,
    reason text not null,
    created_by text not null,
    created_at integer not null
) without rowid, strict;

-- The dead letters that exist now raise no alerts for their causes.
insert into relet.done_last (what, at)
select 'old dead letters', d.failed_at from relet.dead d where d.resolved = 0 order by d.failed_at desc limit 1;
