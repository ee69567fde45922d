-- Lets a flow tell whether its replay follows its saved steps, and stores what a step waits for in columns.

alter table relet.step add column digest integer;
alter table relet.step add column source_digest integer;
alter table relet.step add column version integer;
alter table relet.step add column off_path integer;
alter table relet.step add column early_event integer;
alter table relet.step add column breaker text;
alter table relet.step add column holder_id blob;

create index relet_step_ended_waits on relet.step (name) where kind = 'wait' and state <> 'open';
create index relet_step_held_waits on relet.step (job_id) where early_event = 2 and state = 'open';
