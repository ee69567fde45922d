-- Lets a copy or a restored backup be recognized, and holds the waits whose events a restore may have lost. Older workers
-- do not read any of this.

alter table relet.origin add column backed_up_at integer;
alter table relet.origin add column restored_at integer;

create index relet_step_restored_waits on relet.step (job_id) where early_event = 3 and state = 'open';
