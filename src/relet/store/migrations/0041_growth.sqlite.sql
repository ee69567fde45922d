-- Makes the cost of checking for due schedules independent of their number.

-- Finds the schedules that were last checked before the clock was set back.
create index relet.schedule_settled on relet.schedule (settled_until);
