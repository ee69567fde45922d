-- Adds the retry of a flow from a chosen step, and the progress of a waiting flow.

-- A record that such a retry has reset moves to the negated round, where it is inactive. `generation` counts how often
-- the step was reset after it had succeeded. `reset_round` is the flow's latest round that has such records.
alter table relet.step add column generation integer;
alter table relet.flow add column reset_round integer;

-- The progress that the flow had reported when it last left its worker.
alter table relet.flow add column percent real;
alter table relet.flow add column message text;
