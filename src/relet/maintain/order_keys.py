"""Advance the order keys whose head has finished without starting the next job."""

from __future__ import annotations

import msgspec

from relet.maintain.protocol import BATCH
from relet.runtime.clock import SECOND
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store


class AdvanceOrderKeys(msgspec.Struct):
    """Start the next job of a sequence if the previous job finished without unblocking it.

    Jobs that share an order key run one after another, and finishing one normally unblocks the next. That does not
    happen if the job was finished in the application's own transaction.
    """

    name = "sweep order keys"
    every_us = 5 * SECOND
    runs_when = PendingWork.ORDER_KEYS

    _after: str = ""

    def run(self, store: Store) -> int | None:
        self._after = store.sweep_lines(self._after, BATCH) or ""
        return SECOND if self._after else None
