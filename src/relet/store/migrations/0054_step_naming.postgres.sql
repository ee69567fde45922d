-- Stores where the name of a flow's step comes from, so that a renamed function finds it. Older workers do not read this.

alter table relet.step add column naming integer;
