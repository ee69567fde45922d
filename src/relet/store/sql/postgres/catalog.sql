-- Queries of PostgreSQL's own catalog. They need no privileges, and work in a database that has none of Relet's tables.

-- name: catalog_objects
-- List the tables of a schema, and the function that marks it as Relet's. That function stays when tables are dropped.
select c.relname::text, 'table'::text
from pg_class c join pg_namespace n on n.oid = c.relnamespace
where n.nspname = :schema and c.relkind in ('r', 'p')
union all
select p.proname::text, 'function'::text
from pg_proc p join pg_namespace n on n.oid = p.pronamespace
where n.nspname = :schema and p.proname = 'lease_clock';

-- name: catalog_has_alembic
-- Check whether Alembic manages tables in any schema of this database.
select exists (select 1 from pg_class where relname = 'alembic_version' and relkind = 'r');

-- name: catalog_locate_table
-- Find a table in the given schema, or on the search path if that is null. Return a row only if the table's schema holds
-- a store: the schema, the table's name (for a partition, its parent's), and whether the store's version can be read.
select n.nspname::text, root.relname::text,
    coalesce(has_schema_privilege(n.oid, 'USAGE') and has_table_privilege(versions.oid, 'SELECT'), false)
from pg_class c
    join pg_namespace n on n.oid = c.relnamespace
    join pg_class root on root.oid = coalesce(pg_partition_root(c.oid)::oid, c.oid)
    left join pg_class versions on versions.relnamespace = n.oid and versions.relname = 'schema_version'
where c.relname = :name
    and coalesce(n.nspname = cast(:schema as text), pg_table_is_visible(c.oid))
    and exists (select 1 from pg_proc p where p.pronamespace = n.oid and p.proname = 'lease_clock');

-- name: catalog_is_forbidden_store
-- Check whether the schema holds a store and the current role may not use it.
select exists (
    select 1 from pg_namespace n join pg_proc p on p.pronamespace = n.oid
    where n.nspname = :schema and p.proname = 'lease_clock' and not has_schema_privilege(n.oid, 'USAGE'));

-- name: catalog_has_move_record
-- Check whether the table exists in which `relet move` records its progress.
select to_regclass('relet.store_move') is not null;
