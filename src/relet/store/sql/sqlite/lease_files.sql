-- Statements for a session whose lease has lapsed in its row, but is extended in a file (`sqlite/lease_files.py`).

-- name: session_is_open
-- The time in a lease file means nothing after a reboot, so only a session of this boot counts.
select 1 from relet.session where id = :session_id and ended_at is null and boot = relet.boot();

-- name: session_extend_lapsed_lease
update relet.session set renewed_at = relet.now_us(), lease_until = relet.lease_clock() + :lease_us where id = :session_id;

-- name: has_lease
-- tags: macro
-- The connection defines `extended_until`. It reads the lease file, and only for an open session whose row has lapsed.
({id}.ended_at is null and {id}.boot = relet.boot() and case
    when {id}.ended_at is null and {id}.lease_until <= relet.lease_clock() then relet.extended_until({id}.id)
    else {id}.lease_until end > relet.lease_clock())
