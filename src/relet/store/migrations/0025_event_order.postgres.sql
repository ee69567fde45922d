-- Decides by commit order, instead of by the clock, which flows an event reaches. See `flows/delivery.py`.

lock table relet.job, relet.step, relet.flow, relet.event, relet.dead in access exclusive mode;

create sequence relet.event_seq as bigint;
create function relet.event_mark() returns bigint language sql volatile
    as $$ select pg_sequence_last_value('relet.event_seq') $$;

-- Every enqueue reads the new sequence, so the roles that may use the sequence of ready jobs get the same privileges.
do $$
declare
    granted record;
begin
    for granted in
        select a.privilege_type, case a.grantee when 0 then 'public' else a.grantee::regrole::text end as role
        from pg_class c cross join aclexplode(c.relacl) a where c.oid = 'relet.ready_seq'::regclass
    loop
        execute format('grant %s on sequence relet.event_seq to %s', granted.privilege_type, granted.role);
    end loop;
end $$;

-- An event's `number` is drawn at its commit. `call_number` is the number that was drawn when the transaction `tx`
-- emitted it. `position` is drawn after the commit. `delivered` is like `told`, but older workers do not set it.
alter table relet.event add column number bigint, add column call_number bigint, add column tx bigint,
    add column position bigint, add column delivered integer;
-- Workers wait meanwhile, and building this index again is much quicker than updating it for each row.
drop index relet.event_named;
update relet.event e set number = o.n, position = o.n, delivered = nullif(e.told, 0)
from (select ctid, row_number() over (order by said_at, id) as n from relet.event) o where o.ctid = e.ctid;
create index event_named on relet.event (name, said_at, id);
select setval('relet.event_seq', count(*) + 1) from relet.event;
alter table relet.event alter column number set default nextval('relet.event_seq'), alter column tx set default txid_current();
create index event_positions on relet.event (name, position);
create index event_undelivered on relet.event (number) where delivered is null;

-- The trigger touches only its own transaction's row, so it never waits, at any isolation level.
create function relet.number_event() returns trigger language plpgsql set enable_seqscan = off set jit = off as $$
begin
    update relet.event set call_number = number, number = nextval('relet.event_seq') where id = new.id;
    return null;
end $$;
create constraint trigger event_committed after insert on relet.event deferrable initially deferred
    for each row execute function relet.number_event();

-- A wait takes only an event whose position is higher than `event_position`. Rows with `round` = 0 are cursors, which
-- carry that position from one round of a flow to the next.
alter table relet.step add column event_position bigint;
update relet.step s set event_position = (select e.position from relet.event e where e.id = s.event_id)
where s.kind = 'wait' and s.state = 'open' and s.event_id is not null;
create index step_cursors on relet.step (name) where round = 0;

-- The job's mark applies to the round `marked_round` (null means 1). The other columns hold the sequence's value, the
-- time and the claim number at the latest call of `flow.again`.
alter table relet.flow add column marked_round integer, add column round_mark bigint, add column round_at bigint,
    add column round_epoch integer;

-- The value 1 means that the task is not a flow, so that a retry of the job needs no events.
alter table relet.dead add column plain integer;

-- A job receives the events whose number is higher than its mark. The defaults also cover older producers.
alter table relet.job add column event_mark bigint, add column event_tx bigint;
alter table relet.job alter column event_mark set default pg_sequence_last_value('relet.event_seq'),
    alter column event_tx set default txid_current();
