"""The maintenance task that starts the handlers of dead and cancelled jobs."""

from __future__ import annotations

import msgspec

from relet.maintain.pending_check import BUSY_WITH_FLOWS_US
from relet.maintain.protocol import BATCH, BATCH_PAUSE_US, NotifyWork
from relet.store.port.handlers import HandlerBuilder
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store


class ConsumeEndNotices(msgspec.Struct):
    """Enqueue the handlers of the jobs that have ended badly, and finish the cancels of flows that 0.10.0 has begun."""

    name = "consume end notices"
    every_us = BUSY_WITH_FLOWS_US
    runs_when = PendingWork.END_NOTICES

    builder: HandlerBuilder
    notify_work: NotifyWork
    position: bytes | None = None
    """Where the next page begins. Notices that are left to other workers must not hide the ones behind them."""

    def run(self, store: Store) -> int | None:
        consumed, self.position = store.consume_end_notices(self.builder, BATCH, self.position)
        if consumed:
            self.notify_work(again=False)
        return None if self.position is None else BATCH_PAUSE_US
