-- Adds outgoing webhooks.

-- `events`, `queues` and `tasks` are JSON lists that select the events to send. An empty `queues` or `tasks` selects
-- all. `secrets` holds the signing secrets as JSON, [[secret, until]], where a secret with an end time has been rotated
-- out. `active` is 0 while the webhook is disabled. `failures` counts the consecutive failures since `failing_since`.
create table relet.webhook (
    name text not null primary key,
    url text not null, format text not null,
    events text not null check (json_type(events) = 'array'),
    queues text not null check (json_type(queues) = 'array'),
    tasks text not null check (json_type(tasks) = 'array'),
    secrets text not null check (json_type(secrets) = 'array'),
    active integer not null, disabled_at integer, disabled_by text, disable_reason text,
    failures integer not null, failing_since integer, delivered_at integer, error text,
    changed_by text not null, changed_at integer not null
) without rowid, strict;

-- Events that no delivery job has been created for yet. The transaction that causes an event writes its row. `webhook`
-- is empty if the job names its own address.
create table relet.outbox (
    id integer primary key,
    webhook text not null, event text not null,
    job_id blob, epoch integer not null, at integer not null, details text
) strict;

-- One message for one receiver. `job_id` is the job that it is about, and `sender_id` the job that sends it. The body
-- is built once.
create table relet.delivery (
    id blob not null primary key,
    webhook text not null, url text not null, event text not null,
    job_id blob, epoch integer not null, at integer not null, details text,
    sender_id blob not null, body text, format text, attempts integer not null, delivered_at integer
) without rowid, strict;
create index relet.delivery_of on relet.delivery (webhook, id);
create index relet.delivery_job on relet.delivery (job_id) where job_id is not null;
create unique index relet.delivery_sender on relet.delivery (sender_id);

create table relet.delivery_attempt (
    delivery_id blob not null, n integer not null,
    at integer not null, took_us integer not null,
    status integer, answer text not null, error text not null,
    primary key (delivery_id, n)
) without rowid, strict;
