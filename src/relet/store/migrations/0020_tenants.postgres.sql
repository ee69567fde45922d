-- Makes the planner find a tenant by the primary key, whatever its statistics suggest. Only a search for the greatest
-- value can use the new indexes. When `share` was estimated to be small, the old ones were chosen instead, and each
-- lookup read all tenants of its lane.

drop index relet.share_place, relet.share_served;
create index share_place on relet.share (queue, rank, place) where place is not null;
create index share_served on relet.share (queue, rank, served) where served is not null;
