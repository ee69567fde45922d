-- Lets one key of a limit have its own concurrency and rates, and marks the limits whose keys are customers. Older workers
-- do not read this.

alter table relet.limit_rule add column per_customer integer not null default 0;
alter table relet.limit_rule add column has_plans integer not null default 0;

create table relet.limit_plan (
    limit_name text collate "C" not null,
    key text collate "C" not null,
    concurrency bigint,
    rates text,
    primary key (limit_name, key)
);

-- A role that may use the keys of limits gets the same privileges on their plans.
do $$
declare
    granted record;
begin
    for granted in
        select a.privilege_type, case a.grantee when 0 then 'public' else a.grantee::regrole::text end as role
        from pg_class c cross join aclexplode(c.relacl) a where c.oid = 'relet.gate'::regclass
    loop
        execute format('grant %s on table relet.limit_plan to %s', granted.privilege_type, granted.role);
    end loop;
end $$;

-- Applies a key's plan to a new job.
create or replace function relet.check_limits(limits jsonb, place bigint, out decided boolean, out blocker jsonb)
language plpgsql as $$
declare
    asked jsonb;
    usage record;
begin
    decided := false;
    -- Jobs that still await their admission come first.
    if exists (select 1 from relet.waiting w where w.told = 0) or exists (select 1 from relet.slot s where s.epoch < 0) then
        return;
    end if;
    for n in 0 .. jsonb_array_length(limits) - 1 loop
        perform from relet.limit_rule r where r.name = limits -> n ->> 0 for key share;
        if not found and limits -> n ->> 3 is null then
            return;
        end if;
    end loop;
    for n in 0 .. jsonb_array_length(limits) - 1 loop
        asked := limits -> n;
        loop
            perform from relet.gate g where g.limit_name = asked ->> 0 and g.key = asked ->> 1 for update;
            exit when found;
            insert into relet.gate (limit_name, key) values (asked ->> 0, asked ->> 1) on conflict do nothing;
            exit when found;
        end loop;
        select s.units, coalesce(p.rates, r.rates)::jsonb as rates,
               greatest(r.paused_until, g.paused_until) > relet.now_us() as paused,
               s.slots >= case when r.name is null then (asked ->> 3)::bigint else coalesce(p.concurrency, r.concurrency) end as is_full,
               (select w.line_place from relet.waiting w where w.limit_name = g.limit_name and w.limit_key = g.key
                order by w.line_place limit 1) as first_place
        into usage
        from relet.gate g left join relet.limit_rule r on r.name = g.limit_name
        left join lateral (
            select p.concurrency, p.rates from relet.limit_plan p
            where r.has_plans = 1 and p.limit_name = g.limit_name and p.key = g.key limit 1) p on true
        cross join lateral (
            select count(*) as slots, coalesce(sum(s.units), 0) as units from relet.slot s
            where s.limit_name = g.limit_name and s.key = g.key) s
        where g.limit_name = asked ->> 0 and g.key = asked ->> 1;
        if usage.first_place < place or usage.is_full then
            decided := true;
            blocker := asked;
            return;
        elsif usage.paused or usage.first_place is not null then
            return;
        elsif usage.rates <> '[]' then
            perform from jsonb_array_elements(usage.rates) rate
            where (rate ->> 0)::bigint < (asked ->> 2)::bigint + usage.units + (
                select coalesce(sum(t.units), 0) from relet.tally t
                where t.limit_name = asked ->> 0 and t.key = asked ->> 1 and t.window_us = (rate ->> 1)::bigint);
            if found then
                return;
            end if;
        end if;
    end loop;
    decided := true;
end $$;
