-- Give committed events their positions. On SQLite an event gets its position when it is inserted.

-- name: event_positions_lock
-- Take the lock under which positions are drawn, so that they become visible in ascending order.
select pg_advisory_xact_lock(hashtext('event positions'), 'relet.event'::regclass::integer);

-- name: event_positions_assign
-- Give a position to every committed event that has none, in the order of their numbers (index event_undelivered).
with drawn as (
    select o.id, nextval('relet.event_seq') as position
    from (select u.id from relet.event u where u.delivered is null and u.position is null order by u.number) o)
update relet.event e set position = ((select jsonb_object_agg(id, position) from drawn) ->> e.id::text)::bigint
where e.id = any(array(select id from drawn));

-- name: events_since_at
-- tags: macro
-- A cast to JSON would fail on unreadable options.
cast(substring(j.options from '"events_since_at":([0-9]+)') as bigint);
