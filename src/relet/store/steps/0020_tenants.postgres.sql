-- A tenant is found by the primary key, whatever the statistics say: only a look for the greatest value can use these now. Where
-- `share` was taken for small, one of them served instead, and each lookup walked all tenants of its lane.

drop index relet.share_place, relet.share_served;
create index share_place on relet.share (queue, rank, place) where place is not null;
create index share_served on relet.share (queue, rank, served) where served is not null;
