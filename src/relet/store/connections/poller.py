"""Poll the store in one thread for all callers in this process that wait for the same kind of news."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Hashable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from contextvars import Context
from threading import Condition, Lock
from typing import Generic, TypeVar

from relet.runtime.clock import FAR_PAST, MS, SECOND, Clock
from relet.runtime.threads import Thread

Key = TypeVar("Key", bound=Hashable)
News = TypeVar("News")

MAX_BACKOFF_US = 250 * MS
INTERVAL_PER_WAIT_US = 50
"""Each waiting caller adds this much to the minimum interval, so that thousands do not tie up the connection."""


class Poller(ABC, Generic[Key, News]):
    """Hands each waiting caller its news once. Its thread runs only while a caller waits.

    A caller waits anew when it is ready for more. So a slow one has nothing buffered, and holds up nobody.
    """

    thread_name: str
    rest_per_wake_us = 0
    """How long to leave the processor to each caller that a poll has woken, before the next poll."""

    def __init__(self, find: Callable[[Sequence[Key]], Mapping[Key, News]], clock: Clock) -> None:
        self.is_failing = False
        """True if the last poll has raised an error, which callers get by reading the store themselves."""
        self._find = find
        self._clock = clock
        self._waits: dict[Future[News], tuple[Key, int]] = {}
        """For each caller, what it waits for, and the time at which it began to wait."""
        self._changed = Condition()
        self._polling = Lock()
        self._is_running = False
        self._poll_at = 0
        self._rests_until = FAR_PAST

    @abstractmethod
    def interval_us(self, waited_us: int) -> int:
        """Return how often to poll for a caller that has waited this long."""

    @contextmanager
    def watch(self, key: Key, waited_us: int) -> Generator[Future[News]]:
        """Yield a future that completes if there is news for this key while the block runs."""
        future: Future[News] = Future()
        future.set_running_or_notify_cancel()
        try:
            self._add(future, key, waited_us)
            yield future
        finally:
            with self._changed:
                self._waits.pop(future, None)
                if not self._waits:
                    self._changed.notify()

    def finish_poll(self, timeout: float) -> None:
        """Wait until the current poll is over, but at most `timeout` seconds (-1: no limit).

        Call this before closing the store. Otherwise a poll that is still running could reopen it.
        """
        if self._polling.acquire(timeout=timeout):
            self._polling.release()

    def _add(self, future: Future[News], key: Key, waited_us: int) -> None:
        with self._changed:
            now = self._clock.steady()
            self._waits[future] = key, now - waited_us
            poll_at = self._next_poll_at(now, waited_us)
            if not self._is_running or poll_at < self._poll_at:
                self._poll_at = poll_at
                self._changed.notify()
            if not self._is_running:
                with suppress(RuntimeError):  # No thread can start while the interpreter exits.
                    Thread(target=Context().run, args=(self._serve,), name=self.thread_name, daemon=True).start()
                    self._is_running = True

    def _next_poll_at(self, since: int, waited_us: int) -> int:
        interval_us = max(self.interval_us(waited_us), INTERVAL_PER_WAIT_US * len(self._waits))
        return max(since + interval_us, self._rests_until)

    def _serve(self) -> None:
        while self._wait_until_due():
            started = self._clock.steady()
            try:
                self._poll()
                self.is_failing = False
            except Exception:  # noqa: BLE001  the callers' own reads report the error
                self.is_failing = True
            with self._changed:
                now = self._clock.steady()
                # Pause for as long as the poll took, so that slow polls do not monopolize the connection.
                backoff_us = MAX_BACKOFF_US if self.is_failing else min(now - started, MAX_BACKOFF_US)
                newest = max((began for _, began in self._waits.values()), default=now)
                self._poll_at = max(now + backoff_us, self._next_poll_at(started, now - newest))

    def _wait_until_due(self) -> bool:
        """Sleep until the next poll. Return False if no caller is waiting any more."""
        with self._changed:
            while self._waits and (left_us := self._poll_at - self._clock.steady()) > 0:
                self._changed.wait(left_us / SECOND)
            self._is_running = bool(self._waits)
            return self._is_running

    def _poll(self) -> None:
        with self._polling:
            if not (waits := self._waits.copy()):
                return
            found = self._find(list({key for key, _ in waits.values()}))
        with self._changed:
            woken = [future for future, (key, _) in waits.items() if key in found and self._waits.pop(future, None)]
            self._rests_until = self._clock.steady() + self.rest_per_wake_us * len(woken)
        for future in woken:
            future.set_result(found[waits[future][0]])
