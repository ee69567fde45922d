-- Find the schedules that failures have disabled and that are due to be checked for a trial run.
create index relet.schedule_trial on relet.schedule (next_at)
    where next_at is not null and paused_at is null and disabled_by = 'relet';
