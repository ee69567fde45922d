"""Wake the long polls of remote workers when jobs arrive.

One thread and one store connection listen for all of them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Generator
from contextlib import closing, contextmanager, suppress
from threading import Event

from relet.errors import StoreError
from relet.runtime.clock import MS, SECOND
from relet.runtime.threads import Thread
from relet.store.port.store import Store
from relet.work.system.wakeup import Wake

POLL_US = 250 * MS
"""The polling interval for stores that send no notifications."""
RECHECK_US = 50 * MS
"""How long after a notification to check once more, for transactions that were still committing and sent none."""
PAUSE_S = 0.005
"""The pause after each check for new jobs.

It limits CPU use when many jobs arrive that no remote worker is waiting for.
"""


class Waiters:
    """Wakes the HTTP requests in which remote workers wait for new jobs.

    A wake-up may be missed or spurious, so each waiting request also polls the store periodically.
    """

    def __init__(self, open_store: Callable[[], Store]) -> None:
        self._open_store = open_store
        self._waiting: dict[asyncio.Event, tuple[asyncio.AbstractEventLoop, frozenset[str]]] = {}
        self._wake = Wake()
        self._closed = Event()
        self._thread = Thread(target=self._serve, name="relet-remote-notifier", daemon=True)
        self._thread.start()

    @contextmanager
    def watching(self, queues: Collection[str]) -> Generator[asyncio.Event]:
        """Yield an event that is set whenever one of these queues may have new jobs."""
        event = asyncio.Event()
        self._waiting[event] = asyncio.get_running_loop(), frozenset(queues)
        try:
            yield event
        finally:
            del self._waiting[event]

    def notify(self, *, again: bool = False) -> None:  # noqa: ARG002  no queue position is cached here
        """Wake the remote workers' waiting requests, because new jobs are ready. Safe to call from any thread."""
        self._wake.set()

    def close(self) -> None:
        """Stop the listener thread."""
        self._closed.set()
        self._wake.set()
        self._thread.join(5)

    def _serve(self) -> None:
        with closing(self._wake):
            while not self._closed.is_set():
                with suppress(StoreError), closing(self._open_store()) as store:
                    self._listen(store)
                self._closed.wait(1)

    def _listen(self, store: Store) -> None:
        notifier = store.notifier()
        was_notified = False
        while not self._closed.wait(PAUSE_S):
            if notifier is None:
                self._wake.wait(POLL_US)
            elif notifier.take():
                was_notified = True
            else:
                self._wake.wait(RECHECK_US if was_notified else 5 * SECOND, (notifier.fileno(),))
                was_notified = bool(notifier.take())
            if self._waiting:
                self._wake_requests({queue for queue, _ in store.ranks(())})

    def _wake_requests(self, ready: set[str]) -> None:
        for event, (loop, queues) in self._waiting.copy().items():
            if not ready.isdisjoint(queues):
                with suppress(RuntimeError):  # The request's event loop has been closed.
                    loop.call_soon_threadsafe(event.set)
