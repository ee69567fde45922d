"""Delete old jobs and access records."""

from __future__ import annotations

from functools import partial

import msgspec

from relet.maintain.protocol import BATCH, BATCH_PAUSE_US
from relet.rules.retention import in_force, longest
from relet.runtime.clock import DAY, SECOND, id_at
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store

IDEMPOTENCY_KEEP_US = 7 * DAY
"""The time for which the idempotency keys of requests are kept."""
MAX_PASS_BATCHES = 1_000
"""After this many batches, a long deletion starts over, so that partitions are still created and dropped."""


class Prune(msgspec.Struct):
    """Delete finished jobs, dead letters and other history once their retention period has passed."""

    name = "prune"
    every_us = 60 * SECOND
    runs_when = PendingWork.ENDS

    keep_finished_us: int
    keep_dead_us: int
    _position: bytes | None = None
    """Where the next batch continues, or None to start from the oldest job."""
    _batches: int = 0

    def run(self, store: Store) -> int | None:
        recorded = store.recorded_retention()
        current = in_force(recorded, store.now())
        if lapsed := {row.session_id for row in recorded} - {row.session_id for row in current}:
            store.isolation.run_one("lapsed retention", partial(store.forget_retention, sorted(lapsed)))
        asked = longest(current)
        finished_us = max(self.keep_finished_us, asked.finished_us)
        pruned = store.prune(finished_us, max(self.keep_dead_us, asked.dead_us), BATCH, self._position)
        goes_on = pruned.has_more and self._batches < MAX_PASS_BATCHES and not store.isolation.has_skipped_items
        self._position = pruned.position if goes_on else None
        self._batches = self._batches + 1 if goes_on else 0
        return BATCH_PAUSE_US if pruned.has_more else None


class PruneAccessRecords(msgspec.Struct):
    """Delete old audit entries, login sessions and idempotency keys."""

    name = "prune access records"
    every_us = 600 * SECOND

    keep_us: int

    def run(self, store: Store) -> int | None:
        before = id_at(store.now() - store.longest_retention(self.keep_us).audit_us)
        return BATCH_PAUSE_US if store.prune_access(before, IDEMPOTENCY_KEEP_US, BATCH) >= BATCH else None
