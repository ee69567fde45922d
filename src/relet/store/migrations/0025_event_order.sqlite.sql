-- Decides by commit order, instead of by the clock, which flows an event reaches. See `flows/delivery.py`.

-- SQLite has one writer at a time, so an event's `number` is also its `position`, and `call_number` and `tx` stay null.
-- `delivered` is like `told`, but older workers do not set it.
alter table relet.event add column number integer;
alter table relet.event add column call_number integer;
alter table relet.event add column tx integer;
alter table relet.event add column position integer;
alter table relet.event add column delivered integer;
update relet.event set number = o.n, position = o.n, delivered = nullif(told, 0)
from (select id, row_number() over (order by said_at, id) as n from relet.event) o where o.id = relet.event.id;
insert into relet.counter select 'event', count(*) from relet.event;
create index relet.event_positions on relet.event (name, position);
create index relet.event_undelivered on relet.event (number) where delivered is null;

-- A trigger numbers the events, so that it also covers older emitters.
create trigger relet.event_numbered after insert on relet.event when new.number is null
begin
    update relet.counter set n = n + 1 where name = 'event';
    update relet.event set (number, position) = (select n, n from relet.counter where name = 'event') where id = new.id;
end;

-- A wait takes only an event whose position is higher than `event_position`. Rows with `round` = 0 are cursors, which
-- carry that position from one round of a flow to the next.
alter table relet.step add column event_position integer;
update relet.step set event_position = (select e.position from relet.event e where e.id = relet.step.event_id)
where kind = 'wait' and state = 'open' and event_id is not null;
create index relet.step_cursors on relet.step (name) where round = 0;

-- The job's mark applies to the round `marked_round` (null means 1). The other columns hold the counter's value, the
-- time and the claim number at the latest call of `flow.again`.
alter table relet.flow add column marked_round integer;
alter table relet.flow add column round_mark integer;
alter table relet.flow add column round_at integer;
alter table relet.flow add column round_epoch integer;

-- The value 1 means that the task is not a flow, so that a retry of the job needs no events.
alter table relet.dead add column plain integer;

-- A job receives the events whose number is higher than its mark. `event_tx` stays null.
alter table relet.job add column event_mark integer;
alter table relet.job add column event_tx integer;
