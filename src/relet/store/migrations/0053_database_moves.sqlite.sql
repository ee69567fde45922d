-- Stores how many of a worker's results the store keeps refusing. Older workers do not read this.

alter table relet.session add column refused integer;
alter table relet.session add column refused_at integer;
