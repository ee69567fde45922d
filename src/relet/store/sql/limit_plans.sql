-- The plans of keyed limits, and the limits whose keys are customers. See `limits/plans.py`.

-- name: plan_put
insert into relet.limit_plan (limit_name, key, concurrency, rates) values (:limit_name, :key, :concurrency, :rates)
on conflict (limit_name, key) do update set concurrency = excluded.concurrency, rates = excluded.rates;

-- name: plan_delete
delete from relet.limit_plan where limit_name = :limit_name and key = :key;

-- name: plan_enable
-- Make admissions read the plans of a locked limit.
update relet.limit_rule set has_plans = 1 where name = :rule and has_plans = 0;

-- name: plan_wake
-- tags: makes_work
-- Schedule an immediate check of a key's waiters, if it has any.
update relet.gate set next_at = relet.now_us()
where limit_name = :limit_name and key = :key
  and exists (select 1 from relet.waiting w where w.limit_name = :limit_name and w.limit_key = :key);

-- name: plan_clear_tallies
delete from relet.tally where limit_name = :limit_name and key = :key and window_us = :window_us;

-- name: customer_limits
select r.name from relet.limit_rule r where r.per_customer = 1;

-- name: customer_limit_mark
update relet.limit_rule set per_customer = :n where name = :rule;

-- name: limits_with_key
-- Return the limits that store anything under a key, and whether their keys are customers.
select r.name, r.per_customer from relet.limit_rule r
where (select 1 from relet.gate g where g.limit_name = r.name and g.key = :key) is not null
   or (select 1 from relet.limit_plan p where p.limit_name = r.name and p.key = :key) is not null
order by r.name;

-- name: gate_delete
delete from relet.gate where limit_name = :limit_name and key = :key;
