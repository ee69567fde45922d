-- Adds the processor time that a worker has used.

alter table relet.session add column cpu_us integer not null default 0;
