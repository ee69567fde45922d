-- Adds schedules, which create jobs at set times, and the history of their firings.

-- `definition` is the JSON that code or an operator wrote, and `revision` increases when it changes. The following
-- columns hold the pause and disabled state, the progress (see rules/schedules/firing.py), and the outcomes of the runs. `untold`
-- is 1 if failures have disabled the schedule and no worker has reported that yet. `missed` counts the due times
-- without a run since the last run. `seen` is JSON: how often each schedule that this one depends on had succeeded at
-- the last firing.
create table relet.schedule (
    name text collate "C" not null primary key,
    kind text not null, mode text not null, definition text not null check (jsonb_typeof(definition::jsonb) = 'object'), max_failures bigint,
    changed_by text not null, changed_at bigint not null, revision bigint not null,
    paused_at bigint, paused_by text, pause_reason text,
    disabled_at bigint, disabled_by text, disable_reason text, untold bigint not null,
    settled_until bigint not null, next_at bigint, pending_at bigint, previous_at bigint, missed bigint not null,
    seen text not null check (jsonb_typeof(seen::jsonb) = 'object'),
    successes bigint not null, failures bigint not null,
    fired_at bigint, ended_at bigint, success_at bigint, failure_at bigint, error text
) with (fillfactor = 50);
create index schedule_due on relet.schedule (next_at)
    where next_at is not null and paused_at is null and disabled_at is null;
create index schedule_pending on relet.schedule (name)
    where pending_at is not null and paused_at is null and disabled_at is null;
create index schedule_untold on relet.schedule (name) where untold = 1;

-- The result of one due time, recorded once for all workers: the job that was created, or the reason why none was.
create table relet.firing (
    schedule text collate "C" not null, due_at bigint not null,
    job_id uuid, cause text not null, fired_at bigint not null,
    ended_at bigint, outcome text,
    primary key (schedule, due_at)
) with (fillfactor = 80);
create index firing_open on relet.firing (schedule, job_id) where job_id is not null and ended_at is null;
create index firing_kept_up on relet.firing (schedule, job_id)
    where cause = 'kept up' and job_id is not null and ended_at is null;
create index firing_job on relet.firing (job_id) where job_id is not null;
