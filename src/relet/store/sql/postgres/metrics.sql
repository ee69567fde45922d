-- The PostgreSQL versions of the statements that write one row per queue. Each takes all rows at once, because there
-- may be thousands of queues.

-- name: stats_add
insert into relet.figure as f (step_us, at, queue, task,
    succeeded, failed, dead, cancelled, snoozed, released, wait_us, run_us, wait_0, wait_1, wait_2, wait_3, wait_4, wait_5,
    wait_6, wait_7, wait_8, wait_9, wait_10, wait_11, wait_12, wait_13, wait_14, wait_15, wait_16, run_0, run_1, run_2, run_3,
    run_4, run_5, run_6, run_7, run_8, run_9, run_10, run_11, run_12, run_13, run_14, run_15, run_16, excused, expired,
    wait_max_us, run_max_us, ran_at, succeeded_at, failing_since)
select s.step_us, s.at, e.*,
       case when e.succeeded + e.failed + e.dead + e.snoozed + e.released > 0 then (select relet.now_us()) end,
       case when e.succeeded > 0 then (select relet.now_us()) end,
       case when e.succeeded = 0 and e.failed + e.dead > 0 then (select relet.now_us()) end
from unnest(:queue_texts, :task_texts,
    :succeeded_integers, :failed_integers, :dead_integers, :cancelled_integers, :snoozed_integers, :released_integers,
    :wait_us_integers, :run_us_integers, :wait_0_integers, :wait_1_integers, :wait_2_integers, :wait_3_integers,
    :wait_4_integers, :wait_5_integers, :wait_6_integers, :wait_7_integers, :wait_8_integers, :wait_9_integers,
    :wait_10_integers, :wait_11_integers, :wait_12_integers, :wait_13_integers, :wait_14_integers, :wait_15_integers,
    :wait_16_integers, :run_0_integers, :run_1_integers, :run_2_integers, :run_3_integers, :run_4_integers, :run_5_integers,
    :run_6_integers, :run_7_integers, :run_8_integers, :run_9_integers, :run_10_integers, :run_11_integers, :run_12_integers,
    :run_13_integers, :run_14_integers, :run_15_integers, :run_16_integers, :excused_integers, :expired_integers,
    :wait_max_us_integers, :run_max_us_integers) e(queue, task, succeeded, failed, dead, cancelled, snoozed, released)
-- The join is lateral, so that rows are locked in array order, each together with its three time buckets.
cross join lateral (
    select s.step_us, coalesce((select relet.now_us()) / nullif(s.step_us, 0) * s.step_us, 0) as at, e.queue
    from (values (0), (60000000), (3600000000)) s(step_us) offset 0) s
on conflict (step_us, at, queue, task) do update set
    succeeded = f.succeeded + excluded.succeeded, failed = f.failed + excluded.failed, dead = f.dead + excluded.dead,
    cancelled = f.cancelled + excluded.cancelled, snoozed = f.snoozed + excluded.snoozed,
    released = f.released + excluded.released, wait_us = f.wait_us + excluded.wait_us, run_us = f.run_us + excluded.run_us,
    wait_0 = f.wait_0 + excluded.wait_0, wait_1 = f.wait_1 + excluded.wait_1, wait_2 = f.wait_2 + excluded.wait_2,
    wait_3 = f.wait_3 + excluded.wait_3, wait_4 = f.wait_4 + excluded.wait_4, wait_5 = f.wait_5 + excluded.wait_5,
    wait_6 = f.wait_6 + excluded.wait_6, wait_7 = f.wait_7 + excluded.wait_7, wait_8 = f.wait_8 + excluded.wait_8,
    wait_9 = f.wait_9 + excluded.wait_9, wait_10 = f.wait_10 + excluded.wait_10, wait_11 = f.wait_11 + excluded.wait_11,
    wait_12 = f.wait_12 + excluded.wait_12, wait_13 = f.wait_13 + excluded.wait_13, wait_14 = f.wait_14 + excluded.wait_14,
    wait_15 = f.wait_15 + excluded.wait_15, wait_16 = f.wait_16 + excluded.wait_16, run_0 = f.run_0 + excluded.run_0,
    run_1 = f.run_1 + excluded.run_1, run_2 = f.run_2 + excluded.run_2, run_3 = f.run_3 + excluded.run_3,
    run_4 = f.run_4 + excluded.run_4, run_5 = f.run_5 + excluded.run_5, run_6 = f.run_6 + excluded.run_6,
    run_7 = f.run_7 + excluded.run_7, run_8 = f.run_8 + excluded.run_8, run_9 = f.run_9 + excluded.run_9,
    run_10 = f.run_10 + excluded.run_10, run_11 = f.run_11 + excluded.run_11, run_12 = f.run_12 + excluded.run_12,
    run_13 = f.run_13 + excluded.run_13, run_14 = f.run_14 + excluded.run_14, run_15 = f.run_15 + excluded.run_15,
    run_16 = f.run_16 + excluded.run_16, excused = f.excused + excluded.excused, expired = f.expired + excluded.expired,
    ran_at = coalesce(excluded.ran_at, f.ran_at), succeeded_at = coalesce(excluded.succeeded_at, f.succeeded_at),
    failing_since = case when excluded.succeeded > 0 or excluded.ran_at > f.ran_at + 600000000
                         then excluded.failing_since else coalesce(f.failing_since, excluded.failing_since) end,
    wait_max_us = greatest(f.wait_max_us, excluded.wait_max_us), run_max_us = greatest(f.run_max_us, excluded.run_max_us);

-- name: depth_put
insert into relet.depth (at, queue, ready, running, scheduled, waiting, dead, oldest_us)
select (select relet.now_us()) / 60000000 * 60000000, e.*
from unnest(:queue_texts, :ready_integers, :running_integers, :scheduled_integers, :waiting_integers, :dead_integers,
            :oldest_us_integers) e
on conflict (at, queue) do update set
    ready = excluded.ready, running = excluded.running, scheduled = excluded.scheduled, waiting = excluded.waiting,
    dead = excluded.dead, oldest_us = excluded.oldest_us;

-- name: watch_begin
insert into relet.watched (queue, since_at) select unnest(:queue_texts), (select relet.now_us()) on conflict do nothing;
