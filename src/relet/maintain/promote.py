"""Make scheduled jobs ready when they are due."""

from __future__ import annotations

from relet.maintain.pending_check import BUSY_US, SOON_US
from relet.maintain.protocol import BATCH, MAX_BATCHES, NotifyWork
from relet.runtime.clock import FAR_PAST, MS
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store


class Promote:
    """Make scheduled jobs ready when they are due, and resume queues whose timed pause has ended.

    If the next job is due soon, this task runs again at exactly that time. While nothing is due, it writes to the store
    only once per `poll_us`.
    """

    name = "promote"
    runs_when = PendingWork.DUE

    def __init__(self, poll_us: int, notify_work: NotifyWork, *, flows: bool = False) -> None:
        """Pass `flows=True` if this worker runs flows.

        The worker then rereads its queues from the front whenever jobs become ready, because a flow that resumes after
        a wait is put at the front of its queue.
        """
        self._flows = flows
        self.every_us = min(poll_us, BUSY_US)
        self._poll_us = poll_us
        self._notify_work = notify_work
        self._promoted_at = FAR_PAST

    def run(self, store: Store) -> int | None:
        now = store.now()
        due = store.next_due()
        if (due is None or due > now) and 0 <= now - self._promoted_at < self._poll_us:
            return self._delay_until(due, now)
        self._promoted_at = now
        for _ in range(MAX_BATCHES):
            promoted = sum(count for _, count in store.promote(BATCH))
            if promoted:
                self._notify_work(again=self._flows)
            if promoted < BATCH:
                due = store.next_due()
                now = store.now()
                if store.isolation.has_skipped_items and due is not None and due <= now:
                    # An error kept a due job from becoming ready. Retrying it at once would cause a busy loop.
                    return self.every_us
                return self._delay_until(due, now)
        return MS

    def _delay_until(self, due: int | None, now: int) -> int | None:
        return None if due is None or due - now > SOON_US else max(MS, min(self.every_us, due - now))
