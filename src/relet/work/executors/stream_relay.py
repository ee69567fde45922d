"""Send a child process's streamed text to its worker, with pauses in which further tokens join the same row."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from threading import Event, Lock

from relet.runtime.clock import pause
from relet.runtime.threads import Thread
from relet.store.port.streams import OpenRow
from relet.work.claiming.update_buffer import STREAM_INTERVAL_US


class StreamRelay:
    """Sends rows in their order. Its thread starts with the first row, so other children do not pay for its stack."""

    def __init__(self, send: Callable[[OpenRow], None]) -> None:
        self._send = send
        self._rows: deque[OpenRow] = deque()
        self._has_rows = Event()
        self._sending = Lock()
        self._thread = Thread(target=self._serve, name="relet-stream", daemon=True)

    def add(self, row: OpenRow) -> None:
        self._rows.append(row)
        self._has_rows.set()
        if self._thread.ident is None:
            with suppress(RuntimeError):  # Without memory for a thread, the text arrives when the run ends.
                self._thread.start()

    def flush(self) -> None:
        """Send the waiting rows. Call this before a step's record or a run's outcome, which must not overtake them."""
        with self._sending:
            for _ in range(len(self._rows)):
                self._send(self._rows.popleft())

    def _serve(self) -> None:
        with suppress(OSError):  # The worker has gone, so this process is about to exit.
            while self._has_rows.wait():
                self._has_rows.clear()
                self.flush()
                pause(STREAM_INTERVAL_US)
