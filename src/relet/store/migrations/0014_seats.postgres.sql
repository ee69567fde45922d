-- Adds seats. Of the workers that name the same seat, one holds it and claims jobs, and the others are on standby.

alter table relet.session add column seat text not null default '';
alter table relet.session add column seat_rank bigint not null default 0;
-- This is 1 while the worker is on standby and claims nothing.
alter table relet.session add column standby integer not null default 0;

-- `session_id` holds the seat until that session ends. `term` counts the holders so far. `heir` is the session to get
-- it next.
create table relet.seat (
    name text collate "C" not null primary key,
    session_id uuid, term bigint not null, since bigint not null, heir uuid
) with (fillfactor = 50);
