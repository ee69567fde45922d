-- Adds a counter to each key of a limit, with which lower priorities get an occasional turn. Null means zero.

alter table relet.gate add column overtakes integer;
