-- The PostgreSQL version of a statement in `../deferred_ends.sql`.

-- name: deferred_batch_add
-- The field is random, so that two transactions never write the same row.
insert into relet.adapter_value (key, field, value, expires_at)
select :key, cast(gen_random_uuid() as text), '', relet.now_us() + 31536000000000 from relet.batch b where b.id = :batch_id
returning key;
