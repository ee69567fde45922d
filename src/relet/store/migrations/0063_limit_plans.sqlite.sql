-- Lets one key of a limit have its own concurrency and rates, and marks the limits whose keys are customers. Older workers
-- do not read this.

alter table relet.limit_rule add column per_customer integer not null default 0;
alter table relet.limit_rule add column has_plans integer not null default 0;

create table relet.limit_plan (
    limit_name text not null,
    key text not null,
    concurrency integer,
    rates text,
    primary key (limit_name, key)
) without rowid, strict;
