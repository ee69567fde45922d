lock table relet.job in share row exclusive mode;
lock table relet.ready in access exclusive mode;

-- A new job without options or needs has a copy of its arguments in `ready` if they are short, so that its claim need
-- not read `job`. Such a job was created at `ready_at`. A job that enters `ready` in any other way has no copy.
create function relet.copy_of(args text, options text, needs text) returns text language sql immutable parallel safe
    as $$ select case when options is null and needs is null and octet_length(args) <= 200 then args end $$;

-- Changing or deleting such a job removes its copy. A trigger does this, so that it also covers older code and psql.
-- The settings prevent a plan that was made while `ready` was empty. A deletion fires the trigger once for all its
-- rows, which keeps pruning cheap.
create function relet.drop_copies() returns trigger language plpgsql set enable_seqscan = off set jit = off as $$
declare
    jobs uuid[] := array[old.id];
begin
    if tg_level = 'STATEMENT' then
        jobs := array(select id from deleted);
    end if;
    update relet.ready set args = null where job_id = any(jobs) and args is not null;
    return null;
end $$;
create trigger job_changed after update of args, options, needs, created_at on relet.job
    for each row when (relet.copy_of(old.args, old.options, old.needs) is not null) execute function relet.drop_copies();
create trigger jobs_deleted after delete on relet.job
    referencing old table as deleted for each statement execute function relet.drop_copies();

alter table relet.ready add column args text;

-- Replaces `ring`. With at most three pairs of a sleeping worker and a job, it skips the costly choice of workers to
-- wake.
create or replace function relet.ring() returns trigger language plpgsql as $$
declare
    pairs text[] := array(
        select case when (s.queues = '[]' or s.queues::jsonb ?| array[f.queue, '*']) and s.tasks::jsonb ? f.task then s.id::text end
        from relet.session s cross join (select queue, task from fresh limit 4) f
        where s.asleep = 1 and s.ended_at is null and s.lease_until > relet.lease_clock() limit 4);
    start uuid;
    everybody boolean := false;
    woken text := array_to_string(pairs, ' ');
begin
    if cardinality(pairs) = 4 then
        start := gen_random_uuid();
        with sleeper as materialized (
            (select s.id, s.queues, s.tasks from relet.session s
             where s.asleep = 1 and s.ended_at is null and s.id >= start and s.lease_until > relet.lease_clock()
             order by s.id limit 64)
            union all
            (select s.id, s.queues, s.tasks from relet.session s
             where s.asleep = 1 and s.ended_at is null and s.id < start and s.lease_until > relet.lease_clock()
             order by s.id limit 64)),
        kind as materialized (
            select f.queue, f.task, count(*) as jobs from (select queue, task from fresh limit 1000) f group by f.queue, f.task)
        select count(distinct (k.queue, k.task)) > 8 or max(k.jobs) > 6, string_agg(distinct s.id::text, ' ')
        into everybody, woken
        from kind k cross join lateral (
            select s.id from sleeper s
            where (s.queues = '[]' or s.queues::jsonb ?| array[k.queue, '*']) and s.tasks::jsonb ? k.task
            limit least(k.jobs + 2, 9)) s;
    end if;
    if woken <> '' and relet.may_ring() then
        perform pg_notify('relet_' || tg_table_schema, case when everybody then '' else replace(woken, '-', '') end);
    end if;
    return null;
end $$;
