-- Several servers, of which one is the primary. All but the first run on bare connections, before a store is open.

-- name: standby_await
-- Makes the commit of a transaction that has written nothing wait for the synchronous standby. What it has found may be on this
-- server alone: a commit becomes visible when its own wait is cut short, as by a restart. The empty message needs no privilege.
select pg_logical_emit_message(true, 'relet', '') is null
where pg_current_xact_id_if_assigned() is null and current_setting('synchronous_standby_names') <> '';

-- name: timeline_now
-- The first eight digits of the current WAL file. Any role may ask, and it changes with the promotion, not a checkpoint later.
select ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int8;

-- name: timeline_known
-- The timeline by whose primary's clock the leases were written.
select coalesce((select d.at from relet.done_last d where d.what = 'timeline'), 1);

-- name: timeline_adopt
-- Of all who come at once, the first does it and the others wait for its row. It does not wait for a standby, which a new
-- primary may not have yet: whatever relies on it is committed later, and so replicates it.
with adopted as (
    insert into relet.done_last as d (what, at) values ('timeline', :n)
    on conflict (what) do update set at = excluded.at where d.at <> excluded.at
    returning set_config('synchronous_commit', 'local', true))
update relet.session set lease_until = relet.lease_clock() + lease_us
where ended_at is null and exists (select 1 from adopted);

-- name: server_facts
select (extract(epoch from clock_timestamp()) * 1000000)::int8, pg_is_in_recovery(),
       current_setting('transaction_read_only') = 'on', split_part(current_setting('server_version'), ' ', 1);

-- name: primary_facts
-- Names of standbys are visible to every role, their states only to members of pg_monitor.
select (pg_current_wal_flush_lsn() - '0/0')::int8,
       case when current_setting('synchronous_commit') in ('off', 'local') then ''
            else current_setting('synchronous_standby_names') end,
       array(select r.application_name from pg_stat_replication r),
       array(select s.slot_name::text from pg_replication_slots s join pg_stat_replication r on r.pid = s.active_pid
             where r.sync_state in ('sync', 'quorum'));

-- name: standby_facts
-- Timeline and slot are null for a role outside pg_monitor.
select (greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0')::int8,
       w.pid is not null and coalesce(w.status, 'streaming') = 'streaming', nullif(w.received_tli, 0), w.slot_name
from (select) one left join pg_stat_wal_receiver w on true;
