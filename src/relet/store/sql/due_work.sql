-- name: due_queues
-- Return the queues in which a worker's maintenance would make a job ready now. Each branch reads at most `:cap` rows of
-- the index that the maintenance uses, apart from the overdue jobs that a pause holds back.
with paused as (
    select q.name from relet.queue q
    where q.paused_at is not null and (q.resume_at is null or q.resume_at > relet.now_us())),
active_hold as (
    select h.name, h.rate, h.next_at from relet.hold h where h.until_at is null or h.until_at > relet.now_us()),
-- The breakers that have closed, and the holds that have ended or that admit their next job.
opened(name) as (
    select b.name from relet.breaker b where b.opened_at is null
    union all
    select h.name from relet.hold h
    where h.name not in (select name from active_hold where rate = '' or next_at > relet.now_us())),
-- The flows that an event or the end of a child may wake.
answered(job_id) as (
    select job_id from (select s.job_id from relet.step s where s.pending > Pending.NOTHING limit :cap) marked
    union all
    select job_id from (
        select s.job_id from relet.event e
        cross join relet.wait_prefixes() p
        lookup join relet.step s on s.name = p.prefix || e.name and s.kind = 'wait' and s.state = 'open'
        where e.delivered is null limit :cap) awaited)
select queue from (
    select s.queue from relet.scheduled s
    where s.run_at <= (select relet.now_us()) and s.queue not in (select name from paused)
      and coalesce(s.breaker, '') not in (select name from active_hold)
    order by s.run_at limit :cap) delayed
union
select queue from (
    select s.queue from opened o cross join relet.scheduled s where s.breaker = o.name limit :cap) postponed
union
select queue from (
    select w.queue from relet.gate g cross join relet.waiting w
    where g.next_at <= (select relet.now_us()) and w.limit_name = g.limit_name and w.limit_key = g.key
    limit :cap) limited
union
-- A limit that a deploy has added is declared only by a worker with the new code.
select queue from (
    select w.queue from relet.limit_rule l cross join relet.waiting w
    where l.origin = '' and w.limit_name = l.name limit :cap) undeclared
union
select queue from (select n.queue from relet.waiting n where n.told = Resolution.PENDING limit :cap) unresolved
union
select s.queue from answered a lookup join relet.scheduled s on s.job_id = a.job_id;
