-- Adds the record of outages, from which the uptime of each queue is computed.

-- The time since which each queue has been monitored.
create table relet.watched (
    queue text collate "C" not null primary key, since_at bigint not null
);

-- A period in which a queue had no healthy worker. `ended_at` is null while the outage lasts.
create table relet.outage (
    queue text collate "C" not null, began_at bigint not null, ended_at bigint, because text not null,
    primary key (queue, began_at)
);
create index outage_open on relet.outage (queue) where ended_at is null;
