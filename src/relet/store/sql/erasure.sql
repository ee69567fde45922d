-- Erasing a customer from the tables that outlast their jobs. See `jobs/erasure.py`.
-- No index starts with the customer. `|| ''` makes PostgreSQL scan the table instead of its whole primary key.

-- name: erasure_needed_by
-- tags: bulk
-- Return this job with each job that still needs it.
select :job_id, b.job_id from (relet.needed_by(:job_id)) b;

-- name: erase_firings
delete from relet.firing where schedule = :schedule;

-- name: erase_hold
delete from relet.hold where name = :key;

-- name: erase_shares
delete from relet.share where tenant || '' = :tenant;

-- name: erase_weights
delete from relet.weight where tenant || '' = :tenant;

-- name: erase_budget_use
delete from relet.budget_use where key || '' = :tenant;

-- name: erase_spend
delete from relet.spend where tenant || '' = :tenant
returning step_us, at, queue, task, model, kind, unit, whole, part;

-- name: audit_blank
-- Erase what an entry tells about the object that was changed. See also `audit_erase`.
update relet.audit set subject = '', reason = '', was = null, became = null where id = :id;
