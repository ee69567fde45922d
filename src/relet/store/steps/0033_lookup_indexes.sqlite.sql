-- Lets retention find the old resolved dead letters without reading all the others.

create index relet.dead_resolved on relet.dead (resolved_at) where resolved = 1;
