-- Statements for a cluster node's replica of the database. Its table `copy` is local, and is never part of an entry in
-- the replicated log.

-- name: copy_table
-- Create the table with the replica's position. `number` and `revision` identify the last log entry applied to this
-- file, and `layout` is a checksum of the schema after that entry.
create table relet.copy (
    log text not null primary key, number integer not null, revision integer not null, layout integer not null,
    syncs integer not null) strict, without rowid;

-- name: copy_begin
insert into relet.copy values (:log, 0, 0, 0, 0);

-- name: copy_position
select number, revision, layout, log from relet.copy;

-- name: copy_advance
update relet.copy set number = :number, revision = :revision, layout = :layout;

-- name: copy_sync
-- Force a write to disk. A commit that changes nothing would not wait for the disk.
update relet.copy set syncs = syncs + 1;

-- name: copy_layout
-- List the schema's objects and columns for a checksum. Only names are used, because two SQLite versions may spell the
-- same definition differently.
select m.type, m.name, c.name
from sqlite_master m left join pragma_table_info(iif(m.type = 'table', m.name, '')) c
where m.name not glob 'sqlite_*' order by m.type, m.name, c.cid;

-- name: copy_tables
select name from sqlite_master where type = 'table' and name not glob 'sqlite_*' and name <> 'relet_copy' order by name;

-- name: copy_unkeyed
-- Return the tables with rows that a patchset would omit: virtual tables, and tables whose primary key is missing or
-- nullable. A primary key without an index is the rowid, which is never null.
select t.name from pragma_table_list t
where t.schema = 'main' and t.type in ('table', 'virtual') and t.name not glob 'sqlite_*'
  and (t.type = 'virtual'
       or not exists (select 1 from pragma_table_info(t.name) c where c.pk)
       or (exists (select 1 from pragma_table_info(t.name) c where c.pk and not c."notnull")
           and exists (select 1 from pragma_index_list(t.name) i where i.origin = 'pk')))
order by t.name;

-- name: copy_conflicts
-- Return the tables whose definition may have a conflict clause, which no pragma reports.
select name, sql from sqlite_master where type = 'table' and sql like '%conflict%' order by name;

-- name: copy_replay_triggers
-- Return a row if there is a trigger that a replayable statement might fire. No replayable statement inserts into
-- `ready`.
select 1 from sqlite_master
where type = 'trigger' and lower(tbl_name) in ('relet_ready', 'relet_running', 'relet_finished')
  and name <> 'relet_ready_numbered';

-- name: leases_held
-- Return the sessions whose lease is valid.
select id, renewed_at, lease_us, host, host_boot from relet.session
where ended_at is null and boot = relet.boot() and lease_until > relet.lease_clock();

-- name: lease_lapse
-- Let a lease lapse, unless it has been renewed since `:renewed_at`. The session is then reclaimed as in any other
-- store.
update relet.session set lease_until = relet.lease_clock()
where id = :session_id and renewed_at = :renewed_at and ended_at is null;

-- name: relay_term
-- Return the term that a relayed call must name in order to run.
select coalesce((select n from relet.counter where name = 'relay'), 0);

-- name: relay_next_term
-- Void all calls that are on their way to the relay.
insert into relet.counter values ('relay', 1) on conflict (name) do update set n = n + 1;
