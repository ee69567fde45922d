-- Budgets and their usage. A usage row is locked from the read until the commit, so two transactions that charge it run
-- one after the other.

-- name: budget_rules
-- Return the rules of all budgets. There are only a few.
select b.name, b.rule from relet.budget b order by b.name;

-- name: budget_all
select b.name, b.rule, b.origin, b.changed_by, b.changed_at from relet.budget b
where :budget = '' or b.name = :budget order by b.name;

-- name: budget_get
select b.rule, b.origin, b.declared from relet.budget b where b.name = :budget;

-- name: budget_lock_shared
-- Return the rule of a budget that is being charged, and lock it against changes until the commit.
select b.name, b.rule from relet.budget b where b.name = :budget for key share;

-- name: budget_lock_all
-- Lock and return all budgets. Changing one budget can close or reopen queues that other budgets close too.
select b.name, b.rule, b.origin, b.declared from relet.budget b order by b.name for update;

-- name: budget_put
-- Create or replace a budget. A rule from the code that is replaced is kept in `declared`.
insert into relet.budget (name, rule, origin, changed_by, changed_at) values (:budget, :rule, :origin, :by, relet.now_us())
on conflict (name) do update
set rule = excluded.rule, origin = excluded.origin, changed_by = excluded.changed_by, changed_at = excluded.changed_at,
    declared = case when relet.budget.origin = 'code' then relet.budget.rule else relet.budget.declared end;

-- name: budget_keep_declared
-- Store the code's rule beside an operator's.
update relet.budget set declared = :declared where name = :budget;

-- name: budget_delete
delete from relet.budget where name = :budget;

-- name: budget_usage_delete
-- Delete all usage rows of a budget.
delete from relet.budget_use where budget = :budget;

-- name: budget_usage_all
-- Return the usage of a budget in the current window, for all keys.
select u.key, u.began_at, u.until_at, u.whole, u.part, u.warned_at, u.exceeded_at, u.lifted_at, u.unpriced_model
from relet.budget_use u where u.budget = :budget and u.until_at > relet.now_us();

-- name: budget_unpriced
-- Return the models whose missing price has stopped a budget's jobs.
select distinct u.unpriced_model from relet.budget_use u
where u.budget = :budget and u.unpriced_model is not null and u.until_at > relet.now_us();

-- name: budget_spending
-- Sum the costs in one unit since a time (primary key). The fractional part is split as in `insight_spent`.
select s.queue, s.task, s.model, s.tenant,
       cast(sum(s.whole) as bigint), cast(sum(s.part / 1000000) as bigint), cast(sum(s.part % 1000000) as bigint)
from relet.spend s where s.step_us = :step_us and s.at >= :least_at and s.unit = :unit
group by 1, 2, 3, 4;

-- name: budget_closed
-- Return the keys for which a budget is exhausted in the current window and has not been lifted.
select u.key, u.until_at from relet.budget_use u
where u.budget = :budget and u.exceeded_at is not null and u.lifted_at is null and u.until_at > relet.now_us();

-- name: budget_queue_stops
-- Return whether a queue is paused now, and whether it is closed now.
select q.paused_at is not null and (q.resume_at is null or q.resume_at > relet.now_us()),
       q.closed_at is not null and (q.reopen_at is null or q.reopen_at > relet.now_us())
from relet.queue q where q.name = :queue;

-- name: budget_key_paused
-- Return a row if this key of a limit is paused now.
select 1 from relet.gate g where g.limit_name = :limit_name and g.key = :key and g.paused_until > relet.now_us();

-- name: budget_usage_new
-- Create an empty usage row for a budget and key, unless one exists.
insert into relet.budget_use (budget, key, began_at, until_at, whole, part) values (:budget, :key, 0, 0, 0, 0)
on conflict do nothing;

-- name: budget_usage_lock
-- Lock and return the usage of a budget and key.
select u.began_at, u.until_at, u.whole, u.part, u.warned_at, u.exceeded_at, u.lifted_at, u.unpriced_model
from relet.budget_use u where u.budget = :budget and u.key = :key
for update;

-- name: budget_usage_write
-- Store the usage of a budget and key. A pending alert (`untold`) from an earlier window is dropped.
update relet.budget_use
set untold = coalesce(:untold, case when began_at = :began_at then untold end),
    began_at = :began_at, until_at = :until_at, whole = :whole, part = :part,
    warned_at = :warned_at, exceeded_at = :exceeded_at, lifted_at = :lifted_at, unpriced_model = :unpriced_model
where budget = :budget and key = :key;

-- name: budget_pause_queue
-- Pause a queue until the budget window ends. An existing pause that ends later, or that has no end, is kept.
insert into relet.queue (name, paused_at, paused_by, pause_reason, resume_at)
values (:queue, relet.now_us(), :by, :reason, :until_at)
on conflict (name) do update
set paused_at = excluded.paused_at, paused_by = excluded.paused_by,
    pause_reason = excluded.pause_reason, resume_at = excluded.resume_at, resumed_at = relet.long_pause_end()
where relet.queue.paused_at is null or relet.queue.resume_at < excluded.resume_at;

-- name: budget_close_queue
-- Close a queue to new jobs until the budget window ends. An existing closure that ends later, or that has no end, is
-- kept.
insert into relet.queue (name, closed_at, closed_by, close_reason, reopen_at)
values (:queue, relet.now_us(), :by, :reason, :until_at)
on conflict (name) do update
set closed_at = excluded.closed_at, closed_by = excluded.closed_by,
    close_reason = excluded.close_reason, reopen_at = excluded.reopen_at
where relet.queue.closed_at is null or relet.queue.reopen_at < excluded.reopen_at;

-- name: budget_take_alerts
-- Return the usage rows with a pending alert and clear the mark, so that each alert is sent once (index budget_untold).
update relet.budget_use set untold = null where untold is not null
returning budget, key, began_at, until_at, whole, part, warned_at, exceeded_at, lifted_at, unpriced_model;

-- name: budget_usage_get
select u.began_at, u.until_at, u.whole, u.part, u.warned_at, u.exceeded_at, u.lifted_at, u.unpriced_model
from relet.budget_use u where u.budget = :budget and u.key = :key;

-- name: budget_uses
-- Return a page of a budget's usage rows, starting after a key (primary key).
select u.key, u.began_at, u.until_at, u.whole, u.part, u.warned_at, u.exceeded_at, u.lifted_at, u.unpriced_model
from relet.budget_use u where u.budget = :budget and u.key > :key_behind
order by u.key limit :limit;

-- name: budget_first
-- Return the first page of a budget's usage rows.
select u.key, u.began_at, u.until_at, u.whole, u.part, u.warned_at, u.exceeded_at, u.lifted_at, u.unpriced_model
from relet.budget_use u where u.budget = :budget
order by u.key limit :limit;

-- name: budget_prune
delete from relet.budget_use where until_at < (select relet.now_us()) - :older_us;

-- name: budget_of_limit
-- Return the budgets that are exhausted for this key. The one whose period ends last comes first, because it decides
-- when the pause ends.
select b.name, b.rule, u.until_at from relet.budget b lookup join relet.budget_use u on u.budget = b.name and u.key = :key
where u.exceeded_at is not null and u.lifted_at is null and u.until_at > relet.now_us()
order by u.until_at desc, b.name;
