-- Adds administration: maximum durations in the metrics, bulk actions, customer holds, failure causes, saved views and
-- releases.

lock table relet.waiting, relet.figure in access exclusive mode;

-- The value 0 means unknown, as in the rows that older workers write.
alter table relet.figure add column wait_max_us bigint not null default 0;
alter table relet.figure add column run_max_us bigint not null default 0;

-- A bulk action is one change to many jobs. `request` and `position` are JSON. `token` and `leased_until` belong to the
-- process that runs the action's next step.
create table relet.bulk_action (
    id uuid not null primary key,
    request text not null, state text not null, position text not null,
    created_by text not null, created_at bigint not null, ended_at bigint,
    token uuid, leased_until bigint not null default 0
);
create index bulk_action_open on relet.bulk_action (id) where ended_at is null;

-- A job that a bulk action has selected. `was` is the JSON that an undo needs.
create table relet.bulk_item (
    action_id uuid not null, job_id uuid not null,
    outcome text collate "C" not null, was text not null, why text not null,
    primary key (action_id, job_id)
);
create index bulk_item_outcome on relet.bulk_item (action_id, outcome, job_id);

-- A customer that is paused, or throttled to `rate`. Its jobs wait in `scheduled`, with the hold's `name` in their
-- column `breaker`.
create table relet.hold (
    name text collate "C" not null primary key,
    field text not null, value text not null, rate text not null, reason text not null,
    created_by text not null, created_at bigint not null, until_at bigint, next_at bigint not null
);

-- The history of a failure cause, which outlives its dead letters.
create table relet.cause (
    cause text collate "C" not null primary key,
    first_at bigint not null, last_at bigint not null, returned_at bigint,
    note text not null default '', noted_by text not null default ''
);

create table relet.saved_view (name text collate "C" not null primary key, query text not null, saved_by text not null);

-- The time at which the first worker of each release of the application started.
create table relet.deployment (name text collate "C" not null primary key, at bigint not null);


-- Adds durable flows.

-- A job that has flow records. It receives the events emitted from `since_at` on. `released` means that the flow is
-- dead and its undo job was released. An undo job has a row too, in which `undoes` names its flow.
create table relet.flow (
    job_id uuid not null primary key,
    round integer not null, since_at bigint not null,
    undo_id uuid, released integer not null, undoes uuid
);

-- A record of a flow: a step, a sleep, a wait or a child job. `pending` is 1 if its answer must be looked up, and 2 if
-- its flow must be woken. `fatal` means that this record's failure killed the flow.
create table relet.step (
    job_id uuid not null, round integer not null, name text collate "C" not null, key text collate "C" not null,
    seq integer not null, kind text not null, state text not null,
    started_at bigint not null, ended_at bigint, due_at bigint,
    tries integer not null, doubt integer not null, pending integer not null, fatal integer not null default 0,
    task text, undo text, child_id uuid, batch_id uuid,
    event_id uuid, said_at bigint, said_by text not null default '',
    error_kind text not null, error text not null, stack text not null, args text, value text,
    primary key (job_id, round, name, key)
);
create index step_waits on relet.step (name) where kind = 'wait' and state = 'open';
create index step_children on relet.step (child_id) where state = 'open' and child_id is not null;
create index step_batches on relet.step (batch_id) where state = 'open' and batch_id is not null;
create index step_pending on relet.step (pending) where pending > 0;

-- An event sent by `app.emit`. `told` means that the waits that existed at its commit have been answered.
create table relet.event (
    id uuid not null primary key,
    name text collate "C" not null, said_at bigint not null, said_by text not null, told integer not null, value text not null
);
create index event_named on relet.event (name, said_at, id);
create index event_untold on relet.event (id) where told = 0;

-- Replaces `retire`, so that a day with too many jobs to keep (such as sleeping flows) does not hold up the days after
-- it.
create or replace function relet.retire(older_us bigint, most integer) returns bigint language plpgsql
    security definer set search_path = pg_catalog, pg_temp
    set enable_seqscan = on set enable_sort = on set enable_hashjoin = on set plan_cache_mode = auto as $$
declare
    since bigint := relet.now_us() - older_us;
    day text;
    low uuid;
    high uuid;
    total bigint;
    kept uuid[];
    fits boolean := false;
begin
    for day in select right(c.relname, 8) from pg_inherits i join pg_class c on c.oid = i.inhrelid
               where i.inhparent = 'relet.job'::regclass and c.relname ~ '^job_[0-9]{8}$' order by 1 loop
        low := relet.day_id(extract(epoch from to_date(day, 'YYYYMMDD'))::bigint * 1000000);
        high := relet.day_id((extract(epoch from to_date(day, 'YYYYMMDD'))::bigint + 86400) * 1000000);
        if high > relet.day_id(since) or not pg_try_advisory_xact_lock(hashtext('relet retire'), 'relet.job'::regclass::integer) then
            return null;
        end if;
        fits := (select count(*) from (select relet.staying(low, high, since) limit most + 1) s) <= most;
        exit when fits;
    end loop;
    if not fits then
        return null;
    end if;
    execute format('select count(*) from relet.%I', 'job_' || day) into total;
    perform set_config('lock_timeout', '1000', true);
    lock table relet.job, relet.finished in access exclusive mode;
    kept := array(select relet.staying(low, high, since));
    execute format('alter table relet.job detach partition relet.%I', 'job_' || day);
    execute format('alter table relet.finished detach partition relet.%I', 'finished_' || day);
    execute format('insert into relet.job select * from relet.%I where id = any($1)', 'job_' || day) using kept;
    execute format('insert into relet.finished_other select * from relet.%I where job_id = any($1)', 'finished_' || day) using kept;
    execute format('drop table relet.%I, relet.%I', 'job_' || day, 'finished_' || day);
    insert into relet.retired values (low, high) on conflict do nothing;
    return total - cardinality(kept);
end $$;

-- Replaces `sweep_retired`, so that it also deletes the records of flows.
create or replace function relet.sweep_retired(most integer) returns bigint language plpgsql
    security definer set search_path = pg_catalog, pg_temp as $$
declare
    gone relet.retired;
    kind text;
    owner text;
    part bigint;
    total bigint := 0;
    more boolean := false;
begin
    select * into gone from relet.retired order by low limit 1 for update skip locked;
    if not found then
        return 0;
    end if;
    foreach kind in array array['attempt', 'log_line', 'usage', 'control', 'edge', 'step', 'flow'] loop
        owner := case kind when 'edge' then 'child_id' else 'job_id' end;
        execute format('delete from relet.%I where ctid = any(array(select h.ctid from relet.%I h where h.%I >= $1 and h.%I < $2
                        and not exists (select 1 from relet.job j where j.id = h.%I) limit $3))', kind, kind, owner, owner, owner)
        using gone.low, gone.high, most;
        get diagnostics part = row_count;
        total := total + part;
        more := more or part = most;
    end loop;
    if not more then
        delete from relet.retired where low = gone.low;
    end if;
    return total;
end $$;



-- Adds order keys.

-- An order key has a row while it has a head, which is the one job of that key that may run. `job_id` is null only
-- inside a transaction.
create table relet.order_line (key text collate "C" not null primary key, job_id uuid)
    with (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 5000, autovacuum_vacuum_cost_delay = 0);
create index order_line_head on relet.order_line (job_id) where job_id is not null;

-- The jobs behind the head are in `waiting` with `told` = 2, which dependency resolution and repair leave alone. Their
-- order key counts as one of their `edges`.
alter table relet.waiting add column order_key text collate "C", add column order_place bigint;
create index waiting_order on relet.waiting (order_key, order_place) where order_key is not null;

-- Order keys (a JSON array of `size` texts) that have new jobs and may have no head yet. `job_ids` holds the job of
-- each key.
create table relet.order_arrival (
    id uuid not null primary key default gen_random_uuid(), size integer not null, keys text not null, job_ids uuid[]
) with (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);

-- Jobs get their positions in the order while their transaction commits. The trigger touches only that transaction's
-- rows, so it never waits, at any isolation level. One increment of the sequence has room for the jobs of one
-- statement.
create sequence relet.order_seq as bigint increment 10000;
create function relet.order_places() returns trigger language plpgsql
    set enable_seqscan = off set enable_hashjoin = off set enable_mergejoin = off set enable_material = off set jit = off as $$
declare
    first bigint := nextval('relet.order_seq');
begin
    update relet.waiting w set order_key = e.key, order_place = first + e.n
    from rows from (unnest(new.job_ids), json_array_elements_text(new.keys::json)) with ordinality as e(job_id, key, n)
    cross join lateral (select h.ctid from relet.waiting h where h.job_id = e.job_id limit 1) h
    where w.ctid = h.ctid and w.told = 2 and w.order_key is null;
    return null;
end $$;
create constraint trigger order_arrived after insert on relet.order_arrival deferrable initially deferred
    for each row when (new.job_ids is not null) execute function relet.order_places();



-- Remote workers over HTTP need no change of the schema.



-- Failover needs no change of the schema.
