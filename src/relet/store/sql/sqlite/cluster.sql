-- What only a copy in a cluster has. Its table `copy` is local: it is never part of an entry of the log.

-- name: copy_table
-- `number` and `revision` are those of the last entry in this file; `layout` is a checksum of the schema after it.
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
-- A commit that changes nothing would not wait for the disk.
update relet.copy set syncs = syncs + 1;

-- name: copy_layout
-- Names only: the text of a schema may be spelt differently by two versions of SQLite.
select m.type, m.name, c.name
from sqlite_master m left join pragma_table_info(iif(m.type = 'table', m.name, '')) c
where m.name not glob 'sqlite_*' order by m.type, m.name, c.cid;

-- name: copy_tables
select name from sqlite_master where type = 'table' and name not glob 'sqlite_*' and name <> 'relet_copy' order by name;

-- name: copy_unkeyed
-- Tables with rows that a patchset would leave out. A primary key that has no index is the rowid, and never null.
select t.name from pragma_table_list t
where t.schema = 'main' and t.type in ('table', 'virtual') and t.name not glob 'sqlite_*'
  and (t.type = 'virtual'
       or not exists (select 1 from pragma_table_info(t.name) c where c.pk)
       or (exists (select 1 from pragma_table_info(t.name) c where c.pk and not c."notnull")
           and exists (select 1 from pragma_index_list(t.name) i where i.origin = 'pk')))
order by t.name;

-- name: copy_conflicts
-- Tables whose definition may have a conflict clause, which no pragma shows.
select name, sql from sqlite_master where type = 'table' and sql like '%conflict%' order by name;

-- name: copy_replay_triggers
-- Triggers that a replayable statement might fire. None of these statements inserts into `ready`.
select 1 from sqlite_master
where type = 'trigger' and lower(tbl_name) in ('relet_ready', 'relet_running', 'relet_finished')
  and name <> 'relet_ready_numbered';

-- name: leases_held
select id, renewed_at, lease_us, host, host_boot from relet.session
where ended_at is null and boot = relet.boot() and lease_until > relet.lease_clock();

-- name: lease_lapse
-- Unless it was renewed after all. The session is then reclaimed like one of any other store.
update relet.session set lease_until = relet.lease_clock()
where id = :session_id and renewed_at = :renewed_at and ended_at is null;
