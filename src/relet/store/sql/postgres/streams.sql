-- The PostgreSQL versions of the statements in `../streams.sql`.

-- name: stream_news
with reader as materialized (
    select p.place - 1 as place, cast(p.value ->> 0 as uuid) as id, cast(p.value ->> 1 as integer) as epoch,
           cast(p.value ->> 2 as integer) as n, cast(p.value ->> 3 as bigint) as stamp
    from jsonb_array_elements(cast(:positions as jsonb)) with ordinality as p(value, place)),
head as materialized (select a.*, relet.stream_claim(a.id) as claim from reader a)
select h.place, 1, l.epoch, cast(l.n as bigint), l.fields, cast(null as float8)
from head h cross join lateral (
    select * from (
        (select k.epoch, k.n, k.fields from relet.log_line k
         where h.claim is distinct from h.epoch and k.job_id = h.id and k.epoch > h.epoch and k.n < relet.stream_end()
         order by k.epoch, k.n limit :limit)
        union all
        (select k.epoch, k.n, k.fields from relet.log_line k
         where k.job_id = h.id and k.epoch = h.epoch and k.n > h.n and k.n < relet.stream_end() order by k.n limit :limit)) k
    order by k.epoch, k.n limit :limit) l
union all
select h.place, 0, h.claim, coalesce(r.stamp, -1),
       coalesce(r.message, (select f.message from relet.flow f where f.job_id = h.id),
                case when h.claim > 0 then relet.kept_message(h.id) end),
       coalesce(r.percent, (select f.percent from relet.flow f where f.job_id = h.id),
                case when h.claim > 0 then relet.kept_percent(h.id) end)
from head h left join lateral (
    select coalesce(u.progress_at, 0) as stamp, u.message, u.percent from relet.running u where u.job_id = h.id limit 1) r on true
where h.claim is distinct from h.epoch or coalesce(r.stamp, -1) <> h.stamp;
