-- Recognizing a copy by its object ids. `schema.sql` describes the functions.

-- name: origin_is_copy
select relet.is_copy();

-- name: origin_record_database
-- Record the database in which workers run. Before PostgreSQL 15, `pg_upgrade` does not keep that id. The migration does
-- not record it, because test suites clone a migrated database.
update relet.origin set database_id = (select d.oid from pg_catalog.pg_database d where d.datname = current_database())
where database_id is null and current_setting('server_version_num')::integer >= 150000;

-- name: origin_record_home
select relet.record_home(), relet.advance_sequences();

-- name: is_at_home
-- tags: macro
-- This is the part of `is_copy` that is cheap enough for every claim.
not exists (select 1 from relet.origin o where o.marker_id <> to_regtype('relet.origin_marker')::oid)
