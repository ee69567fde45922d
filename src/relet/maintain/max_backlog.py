"""Enforce the setting `max_backlog`."""

from __future__ import annotations

from functools import partial

from relet.rules.limits.limits import BY_MAX_BACKLOG
from relet.runtime.clock import SECOND
from relet.runtime.events import Emitter
from relet.store.port.rows import QueueRow
from relet.store.port.store import Store


class EnforceMaxBacklog:
    """Close a queue when too many jobs wait in it, and reopen it when the backlog has shrunk.

    This stops runaway growth, such as a job that enqueues itself twice. A queue that an operator has closed is never
    reopened here. A queue that an operator reopens is closed again if it is still full.
    """

    name = "backlog"
    every_us = 5 * SECOND
    BY = BY_MAX_BACKLOG

    def __init__(self, max_backlog: int, emit: Emitter) -> None:
        self._max_backlog = max_backlog
        self._reopen_below = max_backlog * 9 // 10
        self._emit = emit

    def run(self, store: Store) -> int | None:
        for queue in self._count_jobs(store):
            store.isolation.run_one(f"queue {queue.name}", partial(self._close_or_reopen, store, queue))
        return None

    def _count_jobs(self, store: Store) -> list[QueueRow]:
        """Return all queues with exact job counts. The store counts only up to a cap, which is raised as needed."""
        cap = 2 * self._max_backlog
        while True:
            queues = store.insights.queues(cap)
            if max(sum(queue.waiting for queue in queues), sum(queue.scheduled for queue in queues)) < cap:
                return queues
            cap *= 8

    def _close_or_reopen(self, store: Store, queue: QueueRow) -> None:
        waiting = queue.ready + queue.scheduled + queue.waiting
        if waiting >= self._max_backlog and queue.closed_at is None:
            reason = (
                f"{self._max_backlog:,} jobs are waiting; the queue reopens automatically below {self._reopen_below:,}"
            )
            if store.close_open_queue(queue.name, self.BY, reason):
                self._emit("queue.full", queue=queue.name, most=self._max_backlog)
        elif waiting < self._reopen_below and queue.closed_by == self.BY and store.reopen_queue(queue.name, self.BY):
            self._emit("queue.open", queue=queue.name, waiting=waiting)
