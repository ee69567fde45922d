-- Stores the facts that retries and deploys rely on, and lists dead letters by their failure. Older workers do not read this.

alter table relet.session add column verb_at integer;
alter table relet.flow add column revived_from text;
alter table relet.attempt add column flow_version integer;
alter table relet.bulk_item add column sort_id blob;

create index relet_dead_latest on relet.dead (failed_at, job_id) where failed_at <> -1;
create index relet_bulk_item_order on relet.bulk_item (action_id, outcome, coalesce(sort_id, job_id));
