"""Notice when jobs or batches finish, or a flow publishes a value, for all callers in this process that wait for it.

One thread polls for all of them with one cheap query.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from contextvars import Context
from threading import Condition, Lock
from typing import NamedTuple

from relet.runtime.clock import MS, SECOND, Clock
from relet.runtime.threads import Thread

FIRST_INTERVAL_US = 3 * MS
SHORT_INTERVAL_US = 10 * MS
MAX_INTERVAL_US = 250 * MS
INTERVAL_PER_WAIT_US = 50
"""Each caller that waits for a job's result adds this much to the minimum polling interval.

For example, with 1,000 callers the store is polled at most every 50 ms. Otherwise, polling for thousands of callers
would tie up the connection.
"""


class Awaited(NamedTuple):
    """The id of a job or batch. With the name of a `value`, the wait also ends when the job has published that."""

    id: bytes
    value: str = ""


def poll_interval_us(waited_us: int) -> int:
    """Return the pause before the next poll. It grows quickly to 10 ms, and later to 1% of the time waited."""
    early_us = min(max(FIRST_INTERVAL_US, waited_us // 2), SHORT_INTERVAL_US)
    return min(max(early_us, waited_us // 100), MAX_INTERVAL_US)


class EndWatcher:
    """Wakes callers that are waiting for a job or batch, once it has ended. Its thread runs only while a caller waits.

    Callers do not rely on being woken. They also poll their own job from time to time, which is how they notice store
    errors.
    """

    def __init__(self, find_ended: Callable[[Sequence[Awaited]], Collection[Awaited]], clock: Clock) -> None:
        self._find_ended = find_ended
        self._clock = clock
        self._waits: dict[Future[None], tuple[Awaited, int]] = {}
        """For each caller, what it waits for, and the time at which it began to wait."""
        self._changed = Condition()
        self._polling = Lock()
        self._is_running = False
        self._poll_at = 0

    @contextmanager
    def watch(self, awaited: Awaited, waited_us: int) -> Generator[Future[None]]:
        """Yield a future that completes if the job or batch ends, or is deleted, while the block runs."""
        ended = Future[None]()
        ended.set_running_or_notify_cancel()
        try:
            self._add(ended, awaited, waited_us)
            yield ended
        finally:
            with self._changed:
                self._waits.pop(ended, None)
                if not self._waits:
                    self._changed.notify()

    def finish_poll(self, timeout: float) -> None:
        """Wait until the current poll for finished jobs is over, but at most `timeout` seconds (-1: no limit).

        Call this before closing the store. Otherwise a poll that is still running could reopen it.
        """
        if self._polling.acquire(timeout=timeout):
            self._polling.release()

    def _add(self, ended: Future[None], awaited: Awaited, waited_us: int) -> None:
        with self._changed:
            now = self._clock.steady()
            self._waits[ended] = awaited, now - waited_us
            poll_at = now + self._interval_us(waited_us)
            if not self._is_running or poll_at < self._poll_at:
                self._poll_at = poll_at
                self._changed.notify()
            if not self._is_running:
                with suppress(RuntimeError):  # No thread can start while the interpreter exits.
                    Thread(target=Context().run, args=(self._serve,), name="relet-results", daemon=True).start()
                    self._is_running = True

    def _interval_us(self, waited_us: int) -> int:
        return max(poll_interval_us(waited_us), INTERVAL_PER_WAIT_US * len(self._waits))

    def _serve(self) -> None:
        while self._wait_until_due():
            started = self._clock.steady()
            try:
                self._poll()
                # Pause for as long as the poll took, so that slow polls do not monopolize the connection.
                backoff_us = min(self._clock.steady() - started, MAX_INTERVAL_US)
            except Exception:  # noqa: BLE001  the callers' own reads report the error
                backoff_us = MAX_INTERVAL_US
            with self._changed:
                now = self._clock.steady()
                newest = max((began for _, began in self._waits.values()), default=now)
                self._poll_at = max(now + backoff_us, started + self._interval_us(now - newest))

    def _wait_until_due(self) -> bool:
        """Sleep until the next poll for finished jobs. Return False if no caller is waiting for a result any more."""
        with self._changed:
            while self._waits and (left_us := self._poll_at - self._clock.steady()) > 0:
                self._changed.wait(left_us / SECOND)
            self._is_running = bool(self._waits)
            return self._is_running

    def _poll(self) -> None:
        with self._polling:
            waits = self._waits.copy()
            over = self._find_ended(list({awaited for awaited, _ in waits.values()})) if waits else ()
        with self._changed:
            for ended, (awaited, _) in waits.items():
                if awaited in over and self._waits.pop(ended, None):
                    ended.set_result(None)
