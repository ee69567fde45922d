-- Adds costs. `spend` sums the usage of runs for each hour and day (UTC), by the dimensions that reports group by. A
-- sum is `whole` plus `part`, which is in units of 10^-12. Sums are written together with the usage entries, and
-- outlive their jobs.
create table relet.spend (
    step_us integer not null, at integer not null,
    queue text not null, task text not null, model text not null, tenant text not null, kind text not null, unit text not null,
    whole integer not null, part integer not null check (part between 0 and 999999999999),
    primary key (step_us, at, queue, task, model, tenant, kind, unit)
) without rowid, strict;

create view relet.v_costs as
    select date(s.at / 1000000, 'unixepoch') as day, s.queue, s.task, s.model, s.tenant, s.kind, s.unit,
           s.whole + s.part / 1000000000000.0 as amount
    from relet.spend s where s.step_us = 86400000000;

-- A budget limits spending in a time window, and is set by code or by an operator. `rule` is JSON (see rules/costs/budget.py).
create table relet.budget (
    name text not null primary key,
    rule text not null check (json_type(rule) = 'object'),
    origin text not null, changed_by text not null, changed_at integer not null
) without rowid, strict;

-- The amount used of each budget, for each key, in the latest window with spending. `untold` is 1 while a warning is
-- still to be sent, and 2 while the notice that the budget is used up is.
create table relet.budget_use (
    budget text not null, key text not null,
    began_at integer not null, until_at integer not null,
    whole integer not null, part integer not null,
    warned_at integer, exceeded_at integer, lifted_at integer,
    untold integer,
    primary key (budget, key)
) without rowid, strict;
create index relet.budget_untold on relet.budget_use (budget, key) where untold is not null;
create index relet.budget_until on relet.budget_use (until_at);

-- The time at which a closed queue accepts jobs again, or null if it stays closed until an operator opens it.
alter table relet.queue add column reopen_at integer;
