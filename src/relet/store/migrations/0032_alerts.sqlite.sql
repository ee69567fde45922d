-- Adds the channels that alerts are sent to. Older workers do not read this table.

-- `destination` holds the address and credentials as JSON, and `state` the alerts that are open or unsent. The process
-- that claimed the channel last wrote `token`. No other process may claim it before `next_at`.
create table relet.alert_channel (
    name text not null primary key,
    kind text not null, sends_to text not null, destination text not null, severity text not null, dashboard text not null,
    changed_by text not null, changed_at integer not null,
    token blob, next_at integer not null,
    delivered_at integer, failing_since integer, error text not null,
    state text not null
) without rowid, strict;
