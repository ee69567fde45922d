"""Store methods with which a worker gathers the items of chunks, and counts their calls against a queue's limit.

The rules for all store methods are in `store.py`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Protocol

from relet.job.job import ClaimKey
from relet.rules.limits.keyed_limits import GateKey
from relet.store.port.values import Lane, ReadyItem


class ChunkPort(Protocol):
    """Store methods for chunks."""

    def ready_items(self, lanes: Sequence[Lane], task: str, tenant: str | None, limit: int) -> list[ReadyItem]:
        """Return the first `limit` ready jobs of a task in each lane, by priority, without claiming them.

        With a `tenant`, return that tenant's jobs, and the jobs that were returned to the front of a lane.
        """
        ...

    def blocked_for(self, keys: Collection[GateKey]) -> int:
        """Return for how many microseconds at least one of these keys of limits will keep jobs waiting, or else 0.

        A key that has no free slot does so for ever, as far as the holders of its slots are concerned.
        """
        ...

    def paused_queues(self) -> frozenset[str]:
        """Return the names of the queues that are paused now."""
        ...

    def count_call(self, session_id: bytes, queue: str, items: Mapping[ClaimKey, int], *, starts: bool) -> bool:
        """Stop counting these claims against their queue's limit. `items` holds the flags of each claim.

        With `starts`, count one call in their place if the limit has room, and return whether it had. That call counts
        as running until the item that is listed first is settled. A repeated request counts another start.
        """
        ...
