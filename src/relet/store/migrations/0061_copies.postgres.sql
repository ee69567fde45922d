-- Lets a copy or a restored backup be recognized, and holds the waits whose events a restore may have lost. Older workers
-- do not read any of this.

lock table relet.step in share mode;
lock table relet.origin in access exclusive mode;

-- Only the object id of this type matters. `pg_upgrade` keeps it, and a dump does not.
create type relet.origin_marker as enum ();

alter table relet.origin
    add column backed_up_at bigint,
    add column restored_at bigint,
    add column marker_id oid default to_regtype('relet.origin_marker')::oid,
    add column database_id oid;
-- Logical replication and a dump copy only what a row holds, so store the default in the row itself.
update relet.origin set marker_id = default;

create index step_restored_waits on relet.step (job_id) where early_event = 3 and state = 'open';

-- Returns whether this database holds a copy of a store that has not been adopted. A dump, logical replication and
-- `create database … template` change one of the recorded ids. A failover, `pg_upgrade` and `vacuum full` change neither.
create function relet.is_copy() returns boolean language sql stable as $$
    select count(*) > 1 or coalesce(bool_or(
        o.backed_up_at is not null
        or o.marker_id <> to_regtype('relet.origin_marker')::oid
        or o.database_id <> (select d.oid from pg_catalog.pg_database d where d.datname = current_database())), false)
    from relet.origin o
$$;

-- Advances the sequences that are behind the stored rows. The lock keeps a second caller from setting them back.
create function relet.advance_sequences() returns void language plpgsql
    security definer set search_path = pg_catalog, pg_temp as $$
begin
    perform relet.require_privilege('relet.job', 'insert');
    perform pg_advisory_xact_lock(hashtext('relet sequences'), 'relet.job'::regclass::integer);
    perform setval(s.name, s.needed) from relet.sequences_behind() s;
end $$;

-- Advances the sequences of a copy if a sample of its rows is ahead of them. It does nothing if the caller may not write.
create function relet.prepare_copy() returns void language plpgsql as $$
begin
    if relet.is_copy() then
        if exists (select 1 from relet.sequences_behind(100)) then
            perform relet.advance_sequences();
        end if;
    end if;
exception when insufficient_privilege or read_only_sql_transaction then
    null;
end $$;

-- Makes this database the store's home. The marker is created anew, because two restores into new servers assign the
-- same ids, so that the next copy would otherwise look like the original.
create function relet.record_home() returns void language plpgsql
    security definer set search_path = pg_catalog, pg_temp as $$
begin
    perform relet.require_privilege('relet.origin', 'update');
    drop type if exists relet.origin_marker;
    create type relet.origin_marker as enum ();
    update relet.origin set marker_id = default, database_id = null;
end $$;

-- Takes the leases from the running workers when a dump is loaded over the store. A dump fills `origin` before `ready`
-- and `scheduled`, so they claim none of its jobs.
create function relet.end_sessions_of_mixed_store() returns trigger language plpgsql as $$
begin
    if (select count(*) from relet.origin) > 1 then
        delete from relet.session;
    end if;
    return null;
end $$;
create trigger second_origin after insert on relet.origin
    for each statement execute function relet.end_sessions_of_mixed_store();

-- A database's default privileges may not include this grant.
grant execute on function relet.is_copy, relet.advance_sequences, relet.prepare_copy, relet.record_home to public;

-- A store that was moved without its sequences before this step cannot be recognized as a copy.
select relet.advance_sequences() where exists (select 1 from relet.sequences_behind(100));
