-- Records what alerts need in order to tell whether work is late or lost. Older workers do not read any of this.

lock table relet.queue, relet.figure in access exclusive mode;

-- How many of the cancelled jobs had expired.
alter table relet.figure add column expired bigint not null default 0;

-- When the queue's last pause ended.
alter table relet.queue add column resumed_at bigint;
