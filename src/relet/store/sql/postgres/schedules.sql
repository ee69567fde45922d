-- Schedules: the statements that differ on PostgreSQL.

-- name: is_defined_as_disabled
-- tags: macro
s.definition::json ->> 'enabled' = 'false';
