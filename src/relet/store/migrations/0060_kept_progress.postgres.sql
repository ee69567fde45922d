-- Keeps a job's progress between its runs. Older workers leave these columns empty, and do not read them.

alter table relet.attempt add column percent double precision, add column message text;
