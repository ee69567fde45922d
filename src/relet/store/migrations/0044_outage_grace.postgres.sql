-- Records which workers let their jobs go on through an outage. Older workers do not read this.

lock table relet.session in access exclusive mode;

-- 1 if the worker's jobs may go on past its lease while it cannot reach the store.
alter table relet.session add column outlasts_lease integer not null default 0;
