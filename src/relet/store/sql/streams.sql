-- The text that a job has streamed. See `job/stream.py`. Its rows are log lines with numbers far below zero. Every
-- release therefore encrypts, moves and deletes them with their job, and none shows them in the log.

-- name: stream_end
-- tags: macro
-- Change this together with `AFTER_LAST_ROW` in `job/stream.py`. Twice this number is `BEFORE_FIRST_ROW`.
(-1000000000)

-- name: stream_claim
-- tags: macro
-- The number of a job's latest claim, or null if it has ended. This reads none of the large tables of finished jobs.
coalesce((select u.epoch from relet.running u where u.job_id = {id}),
         (select u.epoch from relet.ready u where u.job_id = {id}),
         (select u.epoch from relet.scheduled u where u.job_id = {id}),
         (select u.epoch from relet.waiting u where u.job_id = {id}))

-- name: stream_news
-- For each reader, return a page of rows (primary key), and the job's claim and progress if either has changed.
-- The reader's claim and the later ones are scanned apart, so that a reader that is up to date never scans the real log.
-- The keys of a page pass through JSON, because SQLite has no lateral join.
with reader as materialized (
    select p.key as place, substr(:packed, 16 * p.key + 1, 16) as id, json_extract(p.value, '$[1]') as epoch,
           json_extract(p.value, '$[2]') as n, json_extract(p.value, '$[3]') as stamp
    from json_each(:positions) p),
head as materialized (select a.*, relet.stream_claim(a.id) as claim from reader a)
select h.place, 1, l.epoch, l.n, l.fields, null
from head h cross join json_each((
    select json_group_array(json_array(k.epoch, k.n)) from (
        select s.epoch, s.n from relet.log_line s
        where s.job_id = h.id and s.epoch = h.epoch and s.n > h.n and s.n < relet.stream_end()
        union all
        select s.epoch, s.n from relet.log_line s where s.job_id = h.id and s.epoch > h.epoch and s.n < relet.stream_end()
        order by 1, 2 limit :limit) k)) page
cross join relet.log_line l
where l.job_id = h.id and l.epoch = json_extract(page.value, '$[0]') and l.n = json_extract(page.value, '$[1]')
union all
select h.place, 0, h.claim, case when r.job_id is null then -1 else coalesce(r.progress_at, 0) end as latest,
       coalesce(r.message, f.message, case when h.claim > 0 then relet.kept_message(h.id) end),
       coalesce(r.percent, f.percent, case when h.claim > 0 then relet.kept_percent(h.id) end)
from head h left join relet.running r on r.job_id = h.id left join relet.flow f on f.job_id = h.id
where h.claim is not h.epoch or latest <> h.stamp;

-- name: stream_ended
-- tags: bulk
select f.job_id, f.epoch, f.outcome from relet.finished f where f.job_id = :job_id
union all
select d.job_id, d.epoch, 'dead' from relet.dead d where d.job_id = :job_id;

-- name: stream_outline
-- Return the rows that begin or end parts, up to a position (primary key).
select l.epoch, l.n, l.fields from relet.log_line l
where l.job_id = :job_id and (l.epoch, l.n) <= (:epoch, :n) and l.n < relet.stream_end() and l.level = :level
order by l.epoch, l.n;

-- name: stream_last_row
select coalesce(max(l.n), 2 * relet.stream_end()) from relet.log_line l
where l.job_id = :job_id and l.epoch = :epoch and l.n < relet.stream_end();

-- name: stream_append
-- Add a row after the latest claim of a job that is not running, if the job has ever streamed.
insert into relet.log_line (job_id, epoch, n, at, level, message, fields)
select :job_id, c.epoch,
       1 + coalesce((select max(l.n) from relet.log_line l
                     where l.job_id = :job_id and l.epoch = c.epoch and l.n < relet.stream_end()), 2 * relet.stream_end()),
       relet.now_us(), :level, '', :fields
from (select coalesce(relet.stream_claim(:job_id), (select d.epoch from relet.dead d where d.job_id = :job_id)) as epoch) c
where exists (select 1 from relet.log_line l where l.job_id = :job_id and l.n < relet.stream_end());

-- name: round_erase_stream
-- Delete the text from before the round that is ending. It stays for `:keep_us`, like a published value.
delete from relet.log_line
where job_id = :job_id and n < relet.stream_end() and at < relet.now_us() - :keep_us
  and epoch <= (select f.round_epoch from relet.flow f where f.job_id = :job_id);
