-- Queries of SQLite's own catalog. They work in a file that has none of Relet's tables.

-- name: catalog_objects
-- List the tables and views whose names have Relet's prefix. Some of them may belong to the application.
select name, type from sqlite_master where type in ('table', 'view') and name glob 'relet_*';

-- name: catalog_has_alembic
-- Check whether Alembic manages tables in this file.
select exists (select 1 from sqlite_master where type = 'table' and name = 'alembic_version');

-- name: catalog_has_move_record
-- Check whether the table exists in which `relet move` records its progress.
select exists (select 1 from sqlite_master where name = 'relet_store_move');
