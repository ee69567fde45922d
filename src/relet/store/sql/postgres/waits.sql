-- The PostgreSQL versions of the statements in `../waits.sql`, which describes them.

-- name: waits_unplaced
-- A trigger assigns the positions at the commit, in the order of the statements (`cmin`) that recorded the arrivals.
select e.job_id, e.key
from relet.order_arrival a
cross join lateral rows from (unnest(a.job_ids), json_array_elements_text(a.keys::json)) with ordinality as e(job_id, key, n)
cross join lateral (select 1 from relet.waiting w
                    where w.job_id = e.job_id and w.told = Resolution.BEHIND_KEY and w.order_key is null limit 1) w
where a.job_ids is not null
order by a.cmin::text::bigint, e.n;

-- name: waits_lock
select 1 from pg_advisory_xact_lock(hashtextextended('relet.edge', 0));
