-- Lets a step count its outages separately, and its failures only since its last checkpoint. Older workers do not read this.

alter table relet.step add column retry_state text;
