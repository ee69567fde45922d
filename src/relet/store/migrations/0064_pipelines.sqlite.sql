-- Stores what makes a flow and its child jobs one thing. Older workers do not read this.

alter table relet.attempt add column error_kind text;
alter table relet.dead add column error_kind text;
alter table relet.step add column child_error_kind text;
alter table relet.control add column has_default_grace integer not null default 0;
