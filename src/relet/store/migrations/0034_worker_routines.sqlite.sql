-- Adds the names of the routines that a worker's code declares, as a JSON array. The value is null for remote workers
-- and for workers of earlier versions, which do not report their routines.

alter table relet.session add column routines text;
