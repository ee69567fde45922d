-- Adds columns that the dashboard reads. They are null in the rows that older workers write.

-- The time at which the job became ready for this attempt, from which its waiting time is measured.
alter table relet.running add column ready_at integer;
alter table relet.finished add column ready_at integer;
alter table relet.attempt add column ready_at integer;

-- These columns are copied from the job, because one page groups thousands of dead letters by them.
alter table relet.dead add column task text;
alter table relet.dead add column queue text;
