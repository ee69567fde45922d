"""Resolve the dead letters whose error an operator has muted."""

from __future__ import annotations

import msgspec

from relet.maintain.protocol import MAX_TRANSACTION_US
from relet.runtime.clock import SECOND
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store


class ResolveMuted(msgspec.Struct):
    """Resolve muted dead letters. The first run checks all dead letters, and later runs only the new ones."""

    name = "resolve muted dead letters"
    every_us = 2 * SECOND
    runs_when = PendingWork.MUTED

    _since: int = 0

    def run(self, store: Store) -> int | None:
        began = store.now()
        store.resolve_muted(self._since)
        # If some dead letters were skipped because of an error, scan the same period again next time.
        if not store.isolation.has_skipped_items:
            self._since = began - MAX_TRANSACTION_US
        return None
