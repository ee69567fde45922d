-- Keeps lookups by id off the indexes in which the id is not the first column. While a table is empty, such an index
-- looks as cheap as the primary key, and a connection then keeps a plan that reads the whole index for each lookup.
-- The new conditions are always true, but only a statement that restricts the first column proves that to the planner.

lock table relet.inbox, relet.running, relet.scheduled, relet.edge, relet.event in access exclusive mode;
lock table relet.dead in share mode;
lock table relet.delivery, relet.audit in access exclusive mode;

-- Since PostgreSQL 17, the planner removes `is not null` from a query if the column is declared `not null`. The index
-- could then no longer serve `min(run_at)`, so a check constraint takes the place of the declaration.
alter table relet.scheduled alter column run_at drop not null, add constraint scheduled_has_time check (run_at is not null);

drop index relet.scheduled_due, relet.running_session, relet.edge_children, relet.event_named, relet.delivery_of, relet.audit_subject;
create index scheduled_due on relet.scheduled (run_at, job_id) where run_at is not null;
create index running_session on relet.running (session_id, job_id) where session_id is not null;
create index edge_children on relet.edge (parent_id, child_id) where parent_id is not null;
create index event_named on relet.event (name, said_at, id) where name is not null;
create index delivery_of on relet.delivery (webhook, id) where webhook is not null;
create index audit_subject on relet.audit (subject, id) where subject is not null;

alter table relet.inbox alter column closed_queue drop not null, add constraint inbox_has_queue check (closed_queue is not null);
drop index relet.inbox_groups;
create index inbox_groups on relet.inbox (closed_queue, task, id) where closed_queue is not null;

-- Lets retention find the old resolved dead letters without reading all the others.
create index dead_resolved on relet.dead (resolved_at) where resolved = 1;
