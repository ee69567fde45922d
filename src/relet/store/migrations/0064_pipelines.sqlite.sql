-- Stores what makes a flow and its child jobs one thing. Older workers do not read this.

alter table relet.attempt add column error_kind text;
alter table relet.dead add column error_kind text;
alter table relet.step add column child_error_kind text;
alter table relet.step add column globals_digest integer;
alter table relet.control add column has_default_grace integer not null default 0;

alter table relet.end_notice add column is_muted integer not null default 0;
create index relet.end_notice_new on relet.end_notice (job_id) where due_at = 0;

-- The handlers that may still run, each with the task and the unique key of the job whose bad end has started it.
create table relet.handler (
    job_id blob not null primary key,
    ended_id blob not null,
    task text not null,
    key text
) without rowid, strict;
create index relet.handler_ended on relet.handler (ended_id);
create index relet.handler_key on relet.handler (task, key);

-- Why a flow is held, and what to change.
alter table relet.dead add column hold_cause text;
alter table relet.dead add column remedy text;
