"""Log the PostgreSQL sequences that a move of the database has left behind."""

from __future__ import annotations

from relet.runtime.clock import HOUR
from relet.runtime.events import Emitter
from relet.store.port.store import Store


class ReportSequencesBehind:
    """Check the sequences when a worker starts, and again later, because a worker can outlive a switch of servers.

    The worker does not repair them. Its role usually may not, and an operator must learn that events may have been missed.
    """

    name = "report sequences behind"
    every_us = HOUR

    def __init__(self, emit: Emitter) -> None:
        self._emit = emit

    def run(self, store: Store) -> int | None:
        if behind := store.insights.sequences_behind():
            self._emit("store.sequences_behind", sequences=", ".join(behind.names), repair=behind.repair)
        return None
