-- The PostgreSQL versions of the statements in `../awaited.sql`.

-- name: awaited_ended
select a.id from unnest(:job_ids) as a(id)
where coalesce(
    (select 1 from relet.running r where r.job_id = a.id),
    (select 1 from relet.ready r where r.job_id = a.id),
    (select 1 from relet.waiting w where w.job_id = a.id),
    (select 1 from relet.scheduled s where s.job_id = a.id),
    (select 1 from relet.batch b where b.id = a.id and b.ended_at is null)) is null;
