-- Stores what makes a flow and its child jobs one thing. Older workers do not read this.

lock table relet.step, relet.attempt, relet.dead, relet.control, relet.end_notice in access exclusive mode;

alter table relet.attempt add column error_kind text;
alter table relet.dead add column error_kind text;
alter table relet.step add column child_error_kind text;
alter table relet.step add column globals_digest bigint;
alter table relet.control add column has_default_grace integer not null default 0;

alter table relet.end_notice add column is_muted integer not null default 0;
create index end_notice_new on relet.end_notice (job_id) where due_at = 0;

-- The handlers that may still run, each with the task and the unique key of the job whose bad end has started it.
create table relet.handler (
    job_id uuid not null primary key,
    ended_id uuid not null,
    task text collate "C" not null,
    key text collate "C"
);
create index handler_ended on relet.handler (ended_id);
create index handler_key on relet.handler (task, key);

-- A role that may use the end notices gets the same privileges on the handlers.
do $$
declare
    granted record;
begin
    for granted in
        select a.privilege_type, case a.grantee when 0 then 'public' else a.grantee::regrole::text end as role
        from pg_class c cross join aclexplode(c.relacl) a where c.oid = 'relet.end_notice'::regclass
    loop
        execute format('grant %s on table relet.handler to %s', granted.privilege_type, granted.role);
    end loop;
end $$;

-- Keeps a cancelled job until its handler has been enqueued.
create or replace function relet.staying(low uuid, high uuid, since bigint) returns setof uuid language sql stable as $$
    select job_id from relet.waiting where job_id >= low and job_id < high
    union all select job_id from relet.scheduled where job_id >= low and job_id < high
    union all select job_id from relet.ready where job_id >= low and job_id < high
    union all select job_id from relet.running where job_id >= low and job_id < high
    union all select job_id from relet.dead where job_id >= low and job_id < high
    union all select job_id from relet.finished where job_id >= low and job_id < high and finished_at >= since
    union all (select n.job_id from (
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
      and exists (select 1 from relet.finished f where f.job_id = n.job_id and f.finished_at < since)
      and exists (select 1 from relet.job j where j.id = n.reader_id)
      and not exists (select 1 from relet.finished f where f.job_id = n.reader_id)
    union select n.job_id from relet.end_notice n
    where n.job_id >= low and n.job_id < high and n.due_at = 0
      and exists (select 1 from relet.finished f where f.job_id = n.job_id and f.finished_at < since)
      and exists (select 1 from relet.job j where j.id = n.job_id and j.options like '%"handlers":{%'))
$$;

-- Why a flow is held, and what to change.
alter table relet.dead add column hold_cause text;
alter table relet.dead add column remedy text;
