-- Find and end the `ctx.transaction()` of an outdated run. See `postgres/effects.py`.

-- name: outdated_transactions
-- Return the sessions whose name ends with this label and a lower number.
select a.pid, a.application_name from pg_stat_activity a
where a.datname = current_database() and cast(substring(a.application_name, :label || '([0-9]{1,18})$') as bigint) < :n;

-- name: outdated_transaction_end
-- Check the name again, because a pooler may have given the session to another client meanwhile.
select pg_terminate_backend(a.pid) from pg_stat_activity a where a.pid = :pid and a.application_name = :label;
