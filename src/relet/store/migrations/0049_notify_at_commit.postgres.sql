-- Keeps the transactions of an application that enqueues from committing one at a time, also with older producers.

-- Have a notification sent once this transaction has committed.
--
-- PostgreSQL commits the transactions that notify one at a time, including their waits for the disk. So if several
-- are open, the notification goes back to the client, which sends it after its commit. A client offers that by calling
-- `hold_notifications`, or by setting `relet_wake.by_notice`. For other clients, it is held for `notify_at_commit`.
create or replace function relet.wake(channel text, payload text) returns void language plpgsql as $$
declare
    held text := current_setting('relet_wake.held', true);
    concurrent boolean := relet.others_notify();
begin
    if concurrent and held <> '' then
        -- Keep the list short, however many lanes the transaction fills: one more notification wakes all workers.
        if length(held) > 2000 then
            select 'relet_' || n.nspname, '' into channel, payload
            from pg_class c join pg_namespace n on n.oid = c.relnamespace where c.oid = 'relet.session'::regclass;
        end if;
        if not held::jsonb @> jsonb_build_array(array[channel, payload]) then
            held := set_config('relet_wake.held', (held::jsonb || jsonb_build_array(array[channel, payload]))::text, true);
        end if;
    elsif concurrent and current_setting('relet_wake.by_notice', true) = 'on' then
        raise info using errcode = 'RL001', message = jsonb_build_array(array[channel, payload])::text;
    elsif relet.may_ring() then
        perform pg_notify(channel, payload);
    end if;
end $$;

-- Let `wake` hold notifications back until `take_notifications` is called. The result is always true.
create or replace function relet.hold_notifications() returns boolean language sql volatile as $$
    select set_config('relet_wake.held', coalesce(nullif(current_setting('relet_wake.held', true), ''), '[]'), true) is not null
$$;

-- Sends the notifications that are still held when a transaction commits, unless that would make commits queue up.
--
-- Only the holders of three locks notify, and each keeps its lock for the time of its commit. The holder of the last
-- one also tells all workers, on the common channel, to poll for a while. So a transaction that gets no lock may stay
-- silent, because it is committing too. That message has the form of a backup's, so workers of 0.4 and 0.5 poll once.
--
-- This names nothing in Relet's schema, because the role that commits may differ from the one that enqueued.
create function relet.notify_at_commit() returns trigger language plpgsql as $$
declare
    held text := current_setting('relet_wake.held', true);
    cleared text := set_config('relet_wake.held', '', true);
begin
    if held in ('', '[]') then
        return null;
    end if;
    for place in 1..3 loop
        continue when not pg_try_advisory_xact_lock(hashtext('relet notify') + place, tg_relid::integer);
        exit when pg_notification_queue_usage() >= 0.5;  -- See `may_ring`.
        perform pg_notify(n ->> 0, n ->> 1) from jsonb_array_elements(held::jsonb) n;
        if place = 3 then
            perform pg_notify('relet_' || tg_table_schema, 'backup ' || new.rank || ' ' || new.queue);
        end if;
        exit;
    end loop;
    return null;
end $$;

-- Start to hold notifications back for `notify_at_commit`. The result is true only for a transaction's first job.
create function relet.begins_to_hold() returns boolean language plpgsql as $$
begin
    if current_setting('relet_wake.by_notice', true) = 'on' or current_setting('relet_wake.held', true) <> '' then
        return false;
    end if;
    return set_config('relet_wake.held', '[]', true) is not null;
end $$;
-- The server plans this condition for each statement, so keep it short. Its first half spares Relet's own rows the call.
create constraint trigger ready_commit after insert on relet.ready deferrable initially deferred for each row
    when (current_setting('relet_wake.by_notice', true) is distinct from 'on' and relet.begins_to_hold())
    execute function relet.notify_at_commit();
