-- Stores what is needed to apply a change of a schedule's `enabled=`. Older workers do not read this.

lock table relet.schedule in access exclusive mode;

-- The value of `enabled=` that was last applied. Null if it was omitted, or if only older versions have saved the row.
alter table relet.schedule add column declared_enabled integer;
-- A copy of `disabled_at` if `enabled=False` has disabled the schedule, and otherwise 0, or null from older versions.
-- Unlike a flag, it stops matching when an operator disables the schedule with an older version.
alter table relet.schedule add column code_disabled_at bigint;
