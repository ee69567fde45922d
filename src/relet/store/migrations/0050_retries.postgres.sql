-- Stores the facts that retries and deploys rely on, and lists dead letters by their failure. Older workers do not read this.

lock table relet.session, relet.flow, relet.attempt, relet.dead, relet.bulk_item in access exclusive mode;

alter table relet.session add column verb_at bigint;
alter table relet.flow add column revived_from text;
alter table relet.attempt add column flow_version integer;
alter table relet.bulk_item add column sort_id uuid;

create index dead_latest on relet.dead (failed_at, job_id) where failed_at <> -1;
create index bulk_item_order on relet.bulk_item (action_id, outcome, coalesce(sort_id, job_id));

-- These functions run with their caller's privileges. A database's default privileges may not include this grant.
grant execute on function relet.begins_to_hold, relet.copy_of, relet.event_mark, relet.may_ring to public;
