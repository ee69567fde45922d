"""Find the items that a chunk can take, and count a chunk as one call against its queue's limit."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from relet.job.job import ClaimKey, Flag
from relet.rules.limits.limits import GateKey, remaining_capacity, rule_name
from relet.runtime.clock import FAR_FUTURE
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Params, Tx, now_in
from relet.store.limits.queue_limits import (
    read_counted_claims,
    refund_queue_rates,
    rule_of,
    tallies_of,
    used_queue_rate,
)
from relet.store.port.values import Lane, ReadyItem

_END_OF_LANE = 2**63 - 1


class ChunkMethods(StoreMethods):
    """The store methods for chunks, shared by all database engines."""

    @retry_transient
    def ready_items(self, lanes: Sequence[Lane], task: str, tenant: str | None, limit: int) -> list[ReadyItem]:
        """Return the first `limit` ready jobs of a task in each lane, by priority, without claiming them.

        With a `tenant`, return that tenant's jobs, and the jobs that were returned to the front of a lane.
        """
        # A job that is returned to the front gets a negative position, and has no tenant there.
        search = {"task": task, "tenant": tenant, "limit": limit, "seq": _END_OF_LANE if tenant is None else 0}
        searches = [search | {"queue": lane.queue, "rank": lane.rank} for lane in lanes]
        with self._db.read() as tx:
            rows = tx.each("items_in_lane", searches)
            rows += [] if tenant is None else tx.each("items_of_tenant", searches)
        return sorted((ReadyItem(*row) for row in rows), key=lambda item: (item.rank, item.seq))

    @retry_transient
    def blocked_for(self, keys: Collection[GateKey]) -> int:
        """Return for how many microseconds at least one of these keys of limits will keep jobs waiting, or else 0.

        A key that has no free slot does so for ever, as far as the holders of its slots are concerned.
        """
        with self._db.read() as tx:
            rows = tx.each("gate_blocks", [{"limit_name": name, "key": key} for name, key in keys])
        return max((_blocked_for(*row) for row in rows), default=0)

    def paused_queues(self) -> frozenset[str]:
        """Return the names of the queues that are paused now."""
        with self._db.single_read() as tx:
            return frozenset(queue for (queue,) in tx.all("queues_paused"))

    def count_call(self, session_id: bytes, queue: str, items: Mapping[ClaimKey, int], *, starts: bool) -> bool:
        """Stop counting these claims against their queue's limit. `items` holds the flags of each claim.

        With `starts`, count one call in their place if the limit has room, and return whether it had. That call counts
        as running until the item that is listed first is settled. A repeated request counts another start.
        """
        # The first item stands for the call. Of the others, only those from a regular claim were counted.
        keys = [key for n, (key, flags) in enumerate(items.items()) if n == 0 or flags & Flag.COUNTED]
        fences = [{"job_id": job_id, "session_id": session_id, "epoch": epoch} for job_id, epoch in keys]
        with self._db.write() as tx:
            session = tx.all("session_lock_shared", session_id=session_id)
            counted = read_counted_claims(tx, session_id, [key for key in items if used_queue_rate(items[key])])
            tx.many("item_uncount", fences)
            refund_queue_rates(tx, counted)
            return bool(starts and session and session[0][0]) and _count_start(tx, queue, fences[0])


def _blocked_for(is_full: bool, has_waiters: bool, next_check_us: int | None, key: str) -> int:
    # If a limit has a key for each customer and none of them waits, other customers' jobs can still join the chunk.
    if is_full and (has_waiters or not key):
        return FAR_FUTURE
    if not has_waiters:
        return 0
    return FAR_FUTURE if next_check_us is None else max(0, next_check_us)


def _count_start(tx: Tx, queue: str, fence: Params) -> bool:
    """Count one running call and one start against the queue's limit. Return False if the limit has no room."""
    name = rule_name(queue)
    stored = tx.all("limit_lock", rule=name)
    if not stored or not (rule := rule_of(stored[0])).active:
        return True
    now = now_in(tx)
    running: dict[bytes, int] = dict(tx.all("limit_running", queue=queue))
    mine = running.get(fence["session_id"], 0)
    capacity = remaining_capacity(rule, sum(running.values()), mine, tallies_of(tx, queue), now)
    if not capacity.free or not tx.run("call_count", **fence):
        return False
    # Count the call in the next time step. Decoding its items takes a while, so it reaches the API later than a job would.
    starts = [{"window_us": rate.window_us, "step": rate.step(now) + 1} for rate in rule.rates]
    if starts:
        tx.each("tally_increment", [start | {"limit_name": name, "key": "", "units": 1} for start in starts])
    return True
