-- Records what alerts need in order to tell whether work is late or lost. Older workers do not read any of this.

-- How many of the cancelled jobs had expired.
alter table relet.figure add column expired integer not null default 0;

-- When the queue's last pause ended.
alter table relet.queue add column resumed_at integer;
