-- name: jobs_by_external_id
-- The conditions repeat those of the index `job_external`.
select id from relet.job
where instr(options, '"external_id"') > 0 and json_extract(options, '$.external_id') = :external
order by id desc limit :limit;
