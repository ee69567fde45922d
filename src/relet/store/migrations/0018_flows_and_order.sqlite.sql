-- Adds administration: maximum durations in the metrics, bulk actions, customer holds, failure causes, saved views and
-- releases.

-- The value 0 means unknown, as in the rows that older workers write.
alter table relet.figure add column wait_max_us integer not null default 0;
alter table relet.figure add column run_max_us integer not null default 0;

-- A bulk action is one change to many jobs. `request` and `position` are JSON. `token` and `leased_until` belong to the
-- process that runs the action's next step.
create table relet.bulk_action (
    id blob not null primary key,
    request text not null, state text not null, position text not null,
    created_by text not null, created_at integer not null, ended_at integer,
    token blob, leased_until integer not null default 0
) without rowid, strict;
create index relet.bulk_action_open on relet.bulk_action (id) where ended_at is null;

-- A job that a bulk action has selected. `was` is the JSON that an undo needs.
create table relet.bulk_item (
    action_id blob not null, job_id blob not null,
    outcome text not null, was text not null, why text not null,
    primary key (action_id, job_id)
) without rowid, strict;
create index relet.bulk_item_outcome on relet.bulk_item (action_id, outcome, job_id);

-- A customer that is paused, or throttled to `rate`. Its jobs wait in `scheduled`, with the hold's `name` in their
-- column `breaker`.
create table relet.hold (
    name text not null primary key,
    field text not null, value text not null, rate text not null, reason text not null,
    created_by text not null, created_at integer not null, until_at integer, next_at integer not null
) without rowid, strict;

-- The history of a failure cause, which outlives its dead letters.
create table relet.cause (
    cause text not null primary key,
    first_at integer not null, last_at integer not null, returned_at integer,
    note text not null default '', noted_by text not null default ''
) without rowid, strict;

create table relet.saved_view (name text not null primary key, query text not null, saved_by text not null) without rowid, strict;

-- The time at which the first worker of each release of the application started.
create table relet.deployment (name text not null primary key, at integer not null) without rowid, strict;


-- Adds durable flows.

-- A job that has flow records. It receives the events emitted from `since_at` on. `released` means that the flow is
-- dead and its undo job was released. An undo job has a row too, in which `undoes` names its flow.
create table relet.flow (
    job_id blob not null primary key,
    round integer not null, since_at integer not null,
    undo_id blob, released integer not null, undoes blob
) without rowid, strict;

-- A record of a flow: a step, a sleep, a wait or a child job. `pending` is 1 if its answer must be looked up, and 2 if
-- its flow must be woken. `fatal` means that this record's failure killed the flow.
create table relet.step (
    job_id blob not null, round integer not null, name text not null, key text not null,
    seq integer not null, kind text not null, state text not null,
    started_at integer not null, ended_at integer, due_at integer,
    tries integer not null, doubt integer not null, pending integer not null, fatal integer not null default 0,
    task text, undo text, child_id blob, batch_id blob,
    event_id blob, said_at integer, said_by text not null default '',
    error_kind text not null, error text not null, stack text not null, args text, value text,
    primary key (job_id, round, name, key)
) without rowid, strict;
create index relet.step_waits on relet.step (name) where kind = 'wait' and state = 'open';
create index relet.step_children on relet.step (child_id) where state = 'open' and child_id is not null;
create index relet.step_batches on relet.step (batch_id) where state = 'open' and batch_id is not null;
create index relet.step_pending on relet.step (pending) where pending > 0;

-- An event sent by `app.emit`. `told` means that the waits that existed at its commit have been answered.
create table relet.event (
    id blob not null primary key,
    name text not null, said_at integer not null, said_by text not null, told integer not null, value text not null
) without rowid, strict;
create index relet.event_named on relet.event (name, said_at, id);
create index relet.event_untold on relet.event (id) where told = 0;



-- Adds order keys.

-- An order key has a row while it has a head, which is the one job of that key that may run. `job_id` is null only
-- inside a transaction.
create table relet.order_line (key text not null primary key, job_id blob) without rowid;
create index relet.order_line_head on relet.order_line (job_id);

-- The jobs behind the head are in `waiting` with `told` = 2, which dependency resolution and repair leave alone. Their
-- order key counts as one of their `edges`.
alter table relet.waiting add column order_key text;
alter table relet.waiting add column order_place integer;
create index relet.waiting_order on relet.waiting (order_key, order_place) where order_key is not null;

-- Order keys (a JSON array of `size` texts) that have new jobs and may have no head yet.
create table relet.order_arrival (id blob not null primary key, size integer not null, keys text not null) without rowid;
create trigger relet.order_arrived after update of order_key on relet.waiting
when new.order_key is not null and not exists (select 1 from relet.order_line where key = new.order_key)
begin
    insert or ignore into relet.order_arrival values (new.job_id, 1, json_array(new.order_key));
end;



-- Remote workers over HTTP need no change of the schema.



-- Failover needs no change of the schema.
