-- Adds costs. `spend` sums the usage of runs for each hour and day (UTC), by the dimensions that reports group by. A
-- sum is `whole` plus `part`, which is in units of 10^-12. Sums are written together with the usage entries, and
-- outlive their jobs.
create table relet.spend (
    step_us bigint not null, at bigint not null,
    queue text collate "C" not null, task text collate "C" not null, model text collate "C" not null, tenant text collate "C" not null,
    kind text collate "C" not null, unit text collate "C" not null,
    whole bigint not null, part bigint not null check (part between 0 and 999999999999),
    primary key (step_us, at, queue, task, model, tenant, kind, unit)
) with (fillfactor = 70);
alter table relet.spend set (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000,
    autovacuum_vacuum_cost_delay = 0);

create view relet.v_costs as
    select (to_timestamp(s.at / 1000000.0) at time zone 'UTC')::date as day, s.queue, s.task, s.model, s.tenant, s.kind, s.unit,
           s.whole + s.part / 1000000000000.0 as amount
    from relet.spend s where s.step_us = 86400000000;

-- A budget limits spending in a time window, and is set by code or by an operator. `rule` is JSON (see rules/costs/budget.py).
create table relet.budget (
    name text collate "C" not null primary key,
    rule text not null check (jsonb_typeof(rule::jsonb) = 'object'),
    origin text not null, changed_by text not null, changed_at bigint not null
);

-- The amount used of each budget, for each key, in the latest window with spending. `untold` is 1 while a warning is
-- still to be sent, and 2 while the notice that the budget is used up is.
create table relet.budget_use (
    budget text collate "C" not null, key text collate "C" not null,
    began_at bigint not null, until_at bigint not null,
    whole bigint not null, part bigint not null,
    warned_at bigint, exceeded_at bigint, lifted_at bigint,
    untold bigint,
    primary key (budget, key)
) with (fillfactor = 50);
create index budget_untold on relet.budget_use (budget, key) where untold is not null;
create index budget_until on relet.budget_use (until_at);

-- The time at which a closed queue accepts jobs again, or null if it stays closed until an operator opens it.
alter table relet.queue add column reopen_at bigint;
