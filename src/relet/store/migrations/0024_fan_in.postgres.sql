-- Makes the cost of a dependency independent of how many parents its child has, and lets jobs wait for the retries of a
-- batch's dead jobs.

lock table relet.waiting, relet.batch in access exclusive mode;
lock table relet.edge, relet.member in share mode;

-- The lowest `edge.place` that dependency resolution still has to process for this job. Null means all edges.
alter table relet.waiting add column resolve_from integer;
-- 1 if a dead job of the batch was deleted, so that no retry can make the batch succeed.
alter table relet.batch add column abandoned integer;

-- The condition is always true. It keeps the planner from using this index for a lookup by the primary key.
create index edge_place on relet.edge (child_id, place) where place is not null;
-- The open dependencies that can still cause their child to be skipped.
create index edge_conditional on relet.edge (child_id) where outcome is null and need <> 'end';
create index member_job on relet.member (job_id);

-- Returns the jobs in a range of ids that must be kept when their day is dropped: unfinished jobs, dead jobs, jobs that
-- finished after `since`, and jobs that another job still needs. The last part is the rule `needed_by` of
-- `sql/deletion.sql`, applied to a whole range.
create or replace function relet.staying(low uuid, high uuid, since bigint) returns setof uuid language sql stable as $$
    select job_id from relet.waiting where job_id >= low and job_id < high
    union select job_id from relet.scheduled where job_id >= low and job_id < high
    union select job_id from relet.ready where job_id >= low and job_id < high
    union select job_id from relet.running where job_id >= low and job_id < high
    union select job_id from relet.dead where job_id >= low and job_id < high
    union select job_id from relet.finished where job_id >= low and job_id < high and finished_at >= since
    union select n.job_id from (
        select e.parent_id, e.child_id from relet.edge e where e.place >= 0
        union all
        select m.job_id, e.child_id from relet.member m join relet.edge e on e.parent_id = m.batch_id
        union all
        select s.child_id, s.job_id from relet.step s where s.state = 'open' and s.child_id is not null
    ) n(job_id, reader_id)
    where n.job_id >= low and n.job_id < high
      and exists (select 1 from relet.job j where j.id = n.job_id)
      and exists (select 1 from relet.job j where j.id = n.reader_id)
      and not exists (select 1 from relet.finished f where f.job_id = n.reader_id)
$$;
