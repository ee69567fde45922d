-- Statements for a session whose lease has lapsed in its row, but is extended in a file (`sqlite/lease_files.py`).

-- name: session_is_open
-- The time in a lease file means nothing after a reboot, so only a session of this boot counts.
select 1 from relet.session where id = :session_id and ended_at is null and boot = relet.boot();

-- name: session_extend_lapsed_lease
update relet.session set renewed_at = relet.now_us(), lease_until = relet.lease_clock() + :lease_us where id = :session_id;
