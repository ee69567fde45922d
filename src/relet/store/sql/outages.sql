-- Outages: when nobody could work for a queue. One worker looks every few seconds, for all.

-- name: look_hold
-- When somebody has looked last. Two that look at the same time must not begin the same outage.
select d.at from relet.done_last d where d.what = 'health' for update;

-- name: look_steady
-- How long ago that was by the clock of leases, which nobody sets. It was marked by this boot, with the very same look.
select relet.lease_clock() - s.at from relet.done_last s
where s.what = 'steady ' || relet.boot() and relet.lease_clock() <> -1 -- a cluster has no such clock
  and exists (select 1 from relet.done_last w join relet.done_last h on h.at = w.at where w.what = 'steady' and h.what = 'health');

-- name: look_marks
select d.what, d.at from relet.done_last d where d.what in ('health', 'quiet from', 'quiet until');

-- name: look_mark_steady
-- As of the start of the look: one that took long must not seem to have seen the clock set.
insert into relet.done_last (what, at) values ('steady ' || relet.boot(), relet.lease_clock() - (relet.now_us() - :at))
on conflict (what) do update set at = excluded.at;

-- name: look_mark
insert into relet.done_last (what, at) values (:what, :at)
on conflict (what) do update set at = excluded.at;

-- name: look_again
-- Moves the marks of the last look to now, if another look would find the same. The first one of a minute is never saved: it
-- takes that minute's depth.
with clock as materialized (select relet.now_us() as now, relet.lease_clock() as steady),
same as materialized (
    select c.now, c.steady from clock c cross join relet.done_last h
    where h.what = 'health' and c.now - h.at between 0 and :between_us and c.now / 60000000 = h.at / 60000000
      -- Nobody has set the clock.
      and (c.steady = -1 or exists (
          select 1 from relet.done_last s where s.what = 'steady ' || relet.boot() and abs(c.now - h.at - (c.steady - s.at)) <= 1000000))
      -- No job moves, and no failure is within the window of health.
      and not exists (select 1 from relet.ready) and not exists (select 1 from relet.running)
      and not exists (select 1 from relet.ran) and not exists (select 1 from relet.uncounted)
      and not exists (
          select 1 from relet.figure f where f.step_us = 60000000 and f.at > h.at - :window_us - 60000000
          and (f.at > h.at - 60000000 or f.failed + f.dead > 0))
      -- Nothing is paused, ill or out.
      and not exists (select 1 from relet.queue q where q.paused_at is not null)
      and not exists (select 1 from relet.health l where l.healthy = 0)
      and not exists (select 1 from relet.outage o where o.ended_at is null and o.because <> :because)
      -- No worker has come or gone lately, is about to go, has lost its lease, or hangs.
      and not exists (
          select 1 from relet.session s
          where coalesce(s.ended_at, s.started_at) > h.at - :quiet_us or s.ended_at is null and (
              s.verb <> '' or s.boot <> relet.boot() or s.lease_until <= c.steady
              or s.turned_at <> 0 and s.renewed_at - s.turned_at > :n * s.lease_us))
    for update of h) -- before the other marks, as in `look_hold`
update relet.done_last
set at = case when what in ('depth', 'health', 'steady') then (select now from same) else (select steady from same) end
where what in ('depth', 'health', 'steady', 'steady ' || relet.boot()) and exists (select 1 from same)
returning what;

-- name: look_forget
-- What was marked by other boots.
delete from relet.done_last where substr(what, 1, 7) = 'steady ' and what <> 'steady ' || relet.boot();

-- name: watched_all
select w.queue, w.since_at from relet.watched w order by w.queue;

-- name: watch_begin
insert into relet.watched (queue, since_at) values (:queue, relet.now_us()) on conflict do nothing;

-- name: watch_move
-- The clock was set: nobody has begun in the time to come.
update relet.watched set since_at = since_at + :set_us where since_at > :now_at;

-- name: watch_end
delete from relet.watched where queue = :queue;

-- name: queues_lately
-- Those that have had jobs since then, or have run some. By primary keys.
select d.queue from relet.depth d where d.at >= :since_at
union
select f.queue from relet.figure f where f.step_us = 60000000 and f.at >= :since_at;

-- name: queues_tasks
-- Which tasks have ever run in which queue. By primary key.
select f.queue, f.task from relet.figure f where f.step_us = 0;

-- name: queues_overdue
-- Since when jobs are due that nobody has made ready, of the first thousand (index scheduled_due).
select d.queue, min(d.run_at) from (
    select s.queue, s.run_at from relet.scheduled s
    where s.run_at <= (select relet.now_us()) order by s.run_at, s.job_id limit 1000) d
group by d.queue;

-- name: servers
-- Workers that claim and have not ended: what they take, up to when they have seen to their jobs, whether their lease is good, and by how
-- much the clock was set since they have renewed it.
select s.worker, s.queues, s.tasks, s.started_at, s.renewed_at, case when s.turned_at = 0 then s.renewed_at else s.turned_at end,
       s.lease_us, s.verb, s.ended_at, s.end_cause,
       case when s.boot = relet.boot() and s.lease_until > relet.lease_clock() then 1 else 0 end,
       case when s.boot = relet.boot() and relet.lease_clock() <> -1
            then relet.now_us() - s.renewed_at - (relet.lease_clock() - s.lease_until + s.lease_us) else 0 end
from relet.session s where s.standby = 0 and s.ended_at is null;

-- name: servers_gone
-- The last ones that have ended.
select s.worker, s.queues, s.tasks, s.started_at, s.renewed_at, case when s.turned_at = 0 then s.renewed_at else s.turned_at end,
       s.lease_us, s.verb, s.ended_at, s.end_cause, 0,
       case when s.boot = relet.boot() and relet.lease_clock() <> -1
            then relet.now_us() - s.renewed_at - (relet.lease_clock() - s.lease_until + s.lease_us) else 0 end
from relet.session s where s.standby = 0 and s.ended_at is not null
order by s.ended_at desc limit 1000;

-- name: outages_open
select o.queue, o.began_at, o.ended_at, o.because from relet.outage o where o.ended_at is null;

-- name: outage_begin
-- Not before the last one was over.
insert into relet.outage (queue, began_at, because)
select :queue, case when l.at > :at then l.at else :at end, :because
from (select coalesce(max(o.ended_at), 0) as at from relet.outage o where o.queue = :queue) l
where 1 = 1
on conflict do nothing;

-- name: outage_put
insert into relet.outage (queue, began_at, ended_at, because) values (:queue, :at, :ended_at, :because) on conflict do nothing;

-- name: outage_end
update relet.outage set ended_at = :at where queue = :queue and ended_at is null;

-- name: outage_drop
delete from relet.outage where queue = :queue and began_at = :at;

-- name: outages_move
-- The clock was set: one that lasts is as long as it was, and none is in the time to come.
update relet.outage set began_at = began_at + :set_us, ended_at = ended_at + :set_us where ended_at is null or ended_at > :now_at;

-- name: outages_since
-- Those that were over by then are left out.
select o.queue, o.began_at, o.ended_at, o.because from relet.outage o
where o.ended_at is null or o.ended_at > :since_at
order by o.queue, o.began_at;

-- name: outages_forget
delete from relet.outage where queue = :queue;

-- name: outages_prune
delete from relet.outage where ended_at < relet.now_us() - :older_us;
