-- What the dashboard reads. In the rows of older workers, these columns are null.

-- How long each attempt was ready before a worker claimed it.
alter table relet.running add column waited_us bigint;
alter table relet.finished add column waited_us bigint;
alter table relet.attempt add column waited_us bigint;

-- Those of its job: thousands of dead letters are grouped by them for one page.
alter table relet.dead add column task text collate "C";
alter table relet.dead add column queue text collate "C";
