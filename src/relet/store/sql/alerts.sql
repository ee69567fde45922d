-- Alert channels: their settings, what they have been told, and which process may send to them now.

-- name: alert_channel_put
-- Add a channel, or replace its settings and forget the failures of the old ones.
insert into relet.alert_channel (name, kind, sends_to, destination, severity, dashboard, changed_by, changed_at, state, next_at, error)
values (:channel, :kind, :sends_to, :destination, :severity, :dashboard, :by, relet.now_us(), '{}', relet.now_us(), '')
on conflict (name) do update set
    kind = excluded.kind, sends_to = excluded.sends_to, destination = excluded.destination, severity = excluded.severity,
    dashboard = excluded.dashboard, changed_by = excluded.changed_by, changed_at = excluded.changed_at,
    failing_since = null, error = '';

-- name: alert_channel_delete
delete from relet.alert_channel where name = :channel;

-- name: alert_channels
select c.name, c.kind, c.sends_to, c.severity, c.dashboard, c.changed_by, c.changed_at, c.delivered_at, c.failing_since,
       c.error, c.next_at, c.next_at - relet.now_us() not between 1 and :max_delay_us
from relet.alert_channel c order by c.name;

-- name: alert_destination
select c.destination from relet.alert_channel c where c.name = :channel;

-- name: alert_channel_claim
-- Hold a channel that is due. The holder may repeat the claim, in case its reply was lost.
update relet.alert_channel set token = :token, next_at = relet.now_us() + :hold_us
where name = :channel and (token = :token or next_at - relet.now_us() not between 1 and :max_delay_us)
returning state;

-- name: alert_state_save
update relet.alert_channel set state = :state, next_at = relet.now_us() + :delay_us where name = :channel and token = :token;

-- name: alert_attempt_record
update relet.alert_channel
set error = :error,
    failing_since = case when :error <> '' then coalesce(failing_since, relet.now_us()) end,
    delivered_at = case when :error = '' then relet.now_us() else delivered_at end
where name = :channel;
