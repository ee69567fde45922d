-- Keeps a flow with a `flow.each` loop until its rerun has inherited the cursors. See `flows/rounds.py`.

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
        select e.parent_id, e.child_id from relet.unique_key k join relet.edge e on e.child_id = k.job_id
        where not exists (select 1 from relet.flow r where r.job_id = e.child_id)
          and exists (select 1 from relet.step s where s.job_id = e.parent_id and s.name >= '$each:' and s.name < '$each;')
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
