-- What the dashboard reads. In the rows of older workers, these columns are null.

-- How long each attempt was ready before a worker claimed it.
alter table relet.running add column waited_us integer;
alter table relet.finished add column waited_us integer;
alter table relet.attempt add column waited_us integer;

-- Those of its job: thousands of dead letters are grouped by them for one page.
alter table relet.dead add column task text;
alter table relet.dead add column queue text;
