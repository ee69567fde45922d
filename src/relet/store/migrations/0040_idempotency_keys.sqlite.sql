-- Adds the idempotency keys of enqueues. Older workers do not read them.

-- The idempotency keys of enqueues. A row is deleted with its job.
create table relet.idempotency_key (
    key text not null primary key,       -- A hash of the task's name and the caller's key.
    job_id blob not null
) without rowid, strict;
create index relet.idempotency_key_job on relet.idempotency_key (job_id);
