-- Failover between several PostgreSQL servers, one of which is the primary. All statements except the first run on bare
-- connections, before a store is open.

-- name: standby_await
-- Make the commit of a transaction that has written nothing wait for the synchronous standby. The data that it has read
-- may exist only on this server, because a commit becomes visible when its own wait is interrupted, for example by a
-- restart. Emitting an empty message needs no privilege. Having a transaction id does not prove a write: an insert that
-- meets a duplicate has drawn one for a column default.
select pg_logical_emit_message(true, 'relet', '') is null
where current_setting('synchronous_standby_names') <> '';

-- name: timeline_now
-- Return the current timeline, from the first eight digits of the WAL file name. Any role may read it, and it changes
-- at the promotion instead of at the next checkpoint.
select ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int8;

-- name: system_identifier
-- Return the number that `initdb` has drawn for this server, or for the one from which it was copied.
select system_identifier from pg_control_system();

-- name: timeline_known
-- Return the timeline of the primary whose clock was used to write the current leases.
select coalesce((select d.at from relet.done_last d where d.what = 'timeline'), 1);

-- name: timeline_adopt
-- Record a new timeline and restart all leases on the new primary's clock. Among concurrent callers, the first does
-- this and the others wait for its row. The commit does not wait for a standby, which a new primary may not have yet.
-- Anything that relies on it commits later, and so replicates it.
with adopted as (
    insert into relet.done_last as d (what, at) values ('timeline', :n)
    on conflict (what) do update set at = excluded.at where d.at <> excluded.at
    returning set_config('synchronous_commit', 'local', true))
update relet.session set lease_until = relet.lease_clock() + lease_us
where ended_at is null and exists (select 1 from adopted);

-- name: sequences_count_behind
-- Count the sequences that a sample of the rows is ahead of.
select count(*) from relet.sequences_behind(100);

-- name: sequences_advance
-- Among concurrent callers, the first does this and the others wait for it.
select relet.advance_sequences();

-- name: server_facts
-- Return a server's time, whether it is in recovery, whether it is read-only, and its version.
select (extract(epoch from clock_timestamp()) * 1000000)::int8, pg_is_in_recovery(),
       current_setting('transaction_read_only') = 'on', split_part(current_setting('server_version'), ' ', 1);

-- name: primary_facts
-- Return the primary's WAL position, its synchronous standby setting, the connected standbys and the slots of the
-- synchronous ones. Every role can see the names of standbys, but only members of pg_monitor can see their states.
select (pg_current_wal_flush_lsn() - '0/0')::int8,
       case when current_setting('synchronous_commit') in ('off', 'local') then ''
            else current_setting('synchronous_standby_names') end,
       array(select r.application_name from pg_stat_replication r),
       array(select s.slot_name::text from pg_replication_slots s join pg_stat_replication r on r.pid = s.active_pid
             where r.sync_state in ('sync', 'quorum'));

-- name: standby_facts
-- Return a standby's WAL position, whether it is streaming, its timeline and its slot. The last two are null for a role
-- outside pg_monitor.
select (greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0')::int8,
       w.pid is not null and coalesce(w.status, 'streaming') = 'streaming', nullif(w.received_tli, 0), w.slot_name
from (select) one left join pg_stat_wal_receiver w on true;
