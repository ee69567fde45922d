-- Stores how long a queue's jobs may wait, and what its limits count. Older workers do not read this.

-- An operator's value, which overrides the declared one. It is 0 if the operator has removed it.
alter table relet.queue add column max_wait_us integer;
alter table relet.queue add column declared_max_wait_us integer;
alter table relet.queue add column counts_calls integer not null default 0;
