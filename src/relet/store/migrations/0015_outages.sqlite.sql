-- Adds the record of outages, from which the uptime of each queue is computed.

-- The time since which each queue has been monitored.
create table relet.watched (
    queue text not null primary key, since_at integer not null
) without rowid, strict;

-- A period in which a queue had no healthy worker. `ended_at` is null while the outage lasts.
create table relet.outage (
    queue text not null, began_at integer not null, ended_at integer, because text not null,
    primary key (queue, began_at)
) without rowid, strict;
create index relet.outage_open on relet.outage (queue) where ended_at is null;
