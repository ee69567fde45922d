-- name: group_lock
select pg_advisory_xact_lock(hashtextextended(:key, 0));
