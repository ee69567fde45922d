-- Lets a flow tell whether its replay follows its saved steps, and stores what a step waits for in columns.

lock table relet.step in access exclusive mode;

alter table relet.step
    add column digest bigint,
    add column source_digest bigint,
    add column version integer,
    add column off_path integer,
    add column early_event integer,
    add column breaker text,
    add column holder_id uuid;

create index step_ended_waits on relet.step (name) where kind = 'wait' and state <> 'open';
create index step_held_waits on relet.step (job_id) where early_event = 2 and state = 'open';
