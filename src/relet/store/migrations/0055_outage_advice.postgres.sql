-- Marks the jobs and steps that an outage has killed under a retry policy without `outage`. Older workers do not read this.

lock table relet.step, relet.dead in access exclusive mode;

alter table relet.step add column lacked_outage integer;
alter table relet.dead add column lacked_outage integer;
