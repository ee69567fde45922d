-- name: lane_ends
-- Return the last position in each of these lanes (queue and rank), in the given order. Each takes one backward index
-- probe. It stops at the position that the caller already knows, because an open transaction elsewhere can keep very
-- many deleted rows in the index before that.
select (select r.seq from relet.ready r where r.queue = l.queue and r.rank = l.rank and r.seq > l.after order by r.seq desc limit 1)
from unnest(:queue_texts, :rank_integers, :after_integers) as l(queue, rank, after);

-- name: ready_is_large
-- tags: macro
-- Test whether `ready` may hold so many deleted rows that it is slow to prove it empty.
(pg_relation_size('relet.ready') > 1000000)
