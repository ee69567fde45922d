-- Adds schedules, which create jobs at set times, and the history of their firings.

-- `definition` is the JSON that code or an operator wrote, and `revision` increases when it changes. The following
-- columns hold the pause and disabled state, the progress (see rules/schedules/firing.py), and the outcomes of the runs. `untold`
-- is 1 if failures have disabled the schedule and no worker has reported that yet. `missed` counts the due times
-- without a run since the last run. `seen` is JSON: how often each schedule that this one depends on had succeeded at
-- the last firing.
create table relet.schedule (
    name text not null primary key,
    kind text not null, mode text not null, definition text not null check (json_type(definition) = 'object'), max_failures integer,
    changed_by text not null, changed_at integer not null, revision integer not null,
    paused_at integer, paused_by text, pause_reason text,
    disabled_at integer, disabled_by text, disable_reason text, untold integer not null,
    settled_until integer not null, next_at integer, pending_at integer, previous_at integer, missed integer not null,
    seen text not null check (json_type(seen) = 'object'),
    successes integer not null, failures integer not null,
    fired_at integer, ended_at integer, success_at integer, failure_at integer, error text
) without rowid, strict;
create index relet.schedule_due on relet.schedule (next_at)
    where next_at is not null and paused_at is null and disabled_at is null;
create index relet.schedule_pending on relet.schedule (name)
    where pending_at is not null and paused_at is null and disabled_at is null;
create index relet.schedule_untold on relet.schedule (name) where untold = 1;

-- The result of one due time, recorded once for all workers: the job that was created, or the reason why none was.
create table relet.firing (
    schedule text not null, due_at integer not null,
    job_id blob, cause text not null, fired_at integer not null,
    ended_at integer, outcome text,
    primary key (schedule, due_at)
) without rowid, strict;
create index relet.firing_open on relet.firing (schedule, job_id) where job_id is not null and ended_at is null;
create index relet.firing_kept_up on relet.firing (schedule, job_id)
    where cause = 'kept up' and job_id is not null and ended_at is null;
create index relet.firing_job on relet.firing (job_id) where job_id is not null;
