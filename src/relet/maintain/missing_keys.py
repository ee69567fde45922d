"""A worker's periodic check that warns of ready jobs which the worker cannot decrypt."""

from __future__ import annotations

from collections.abc import Sequence

from relet.formats.envelope import NEED
from relet.records.record import decode_string_list
from relet.runtime.clock import SECOND
from relet.runtime.events import Emitter
from relet.store.port.store import Store

MAX_QUEUES = 20
HEAD_JOBS = 20
"""How many jobs are checked at the front of each queue, where the jobs that no worker can claim pile up."""


class ReportMissingKeys:
    """Warn once for each encryption key that ready jobs need and this worker does not have.

    The worker never claims such jobs, so nothing else in its log would explain why they do not run.
    """

    name = "report missing keys"
    every_us = 60 * SECOND

    def __init__(self, queues: Sequence[str], emit: Emitter) -> None:
        """Set up the check for the worker's `queues`. If that is empty or contains "*", all queues are checked."""
        self._queues = () if "*" in queues else tuple(queues)
        self._emit = emit
        self._reported: set[str] = set()

    def run(self, store: Store) -> int | None:
        known = store.encryption.key_ids if store.encryption else ()
        for queue in sorted({queue for queue, _ in store.ranks(self._queues)})[:MAX_QUEUES]:
            needs = {
                need for job in store.insights.queue_head(queue, HEAD_JOBS) for need in decode_string_list(job.needs)
            }
            keys = {need.removeprefix(NEED) for need in needs if need.startswith(NEED)}
            for key in sorted(keys.difference(known, self._reported)):
                self._reported.add(key)
                self._emit("worker.key_missing", queue=queue, key_id=key)
        return None
