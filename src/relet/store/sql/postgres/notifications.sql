-- Notifications that a client sends after its commit. The function `relet.wake` decides which ones those are.

-- name: notifications_hold
-- Hold this transaction's notifications back if a worker is idle and other transactions notify too. Return whether
-- they are held.
select case when (select 1 from relet.session s where s.asleep = 1 and s.ended_at is null and s.lease_until > (select relet.lease_clock())
                  order by s.lease_until desc limit 1) is null then false
            when relet.others_notify() then relet.hold_notifications() else false end;

-- name: notifications_take
select relet.take_notifications();

-- name: notifications_send
-- Send notifications, given as a JSON list of the lists that `relet.wake` has handed back. This writes no row, so its
-- commit waits for neither the disk nor a standby.
select count(pg_notify(n ->> 0, n ->> 1))
from jsonb_array_elements(cast(:notifications as jsonb)) l, jsonb_array_elements(l) n
where (select relet.may_ring());

-- name: ring_for_first_jobs
-- Wake a worker for each of the first ready jobs in these lanes (queue and priority).
select count(relet.wake_for(j.queue, j.rank, j.task, j.needs))
from (select r.* from unnest(:queue_texts, :rank_integers) as l(queue, rank)
      cross join lateral (select r.queue, r.rank, r.task, r.needs from relet.ready r
                          where r.queue = l.queue and r.rank = l.rank order by r.seq limit 3) r
      limit 3) j;
