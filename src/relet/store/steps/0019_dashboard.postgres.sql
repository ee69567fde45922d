-- What the dashboard reads. In the rows of older workers, these columns are null.

-- Since when the job had been ready when this attempt was claimed: from then on it has waited.
alter table relet.running add column ready_at bigint;
alter table relet.finished add column ready_at bigint;
alter table relet.attempt add column ready_at bigint;

-- Those of its job: thousands of dead letters are grouped by them for one page.
alter table relet.dead add column task text collate "C";
alter table relet.dead add column queue text collate "C";
