-- How long each attempt was ready before a worker claimed it. Null: not known, as in the rows of older workers.

alter table relet.running add column waited_us integer;
alter table relet.finished add column waited_us integer;
alter table relet.attempt add column waited_us integer;
