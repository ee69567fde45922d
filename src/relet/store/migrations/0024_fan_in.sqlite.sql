-- Makes the cost of a dependency independent of how many parents its child has, and lets jobs wait for the retries of a
-- batch's dead jobs.

create index relet.edge_place on relet.edge (child_id, place);
-- The open dependencies that can still cause their child to be skipped.
create index relet.edge_conditional on relet.edge (child_id, need, outcome) where outcome is null and need <> 'end';
create index relet.member_job on relet.member (job_id);

-- The lowest `edge.place` that dependency resolution still has to process for this job. Null means all edges.
alter table relet.waiting add column resolve_from integer;
-- 1 if a dead job of the batch was deleted, so that no retry can make the batch succeed.
alter table relet.batch add column abandoned integer;
