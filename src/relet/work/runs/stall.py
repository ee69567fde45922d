"""Measure how long a run has reported no progress, for the task option `stall_timeout`."""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import contextmanager
from threading import RLock
from typing import Literal

from relet.formats.duration import format_us
from relet.runtime.clock import FAR_PAST, MS, SECOND, ticks

StallEvent = Literal["progress", "wait begins", "wait ends"]

RESOLUTION_US = 50 * MS
"""How often progress is forwarded at most, and how often a paused timer is checked at most."""
CHECK_US = 250 * MS
"""How often a timer is checked at least."""
FROZEN_US = SECOND
"""If a timer has not been checked for this long, its process was frozen."""


class StallTimer:
    """A countdown that progress restarts, and that is paused while the run waits for the store. Thread-safe.

    `forward` passes the events on to another timer: that of a step's flow, or the worker's for a child process.

    A freeze of the process restarts the countdown too, because the run or its reports could not get through. That
    happens only once without progress, since the run itself may freeze the process by holding the GIL.
    """

    def __init__(
        self, limit_us: int, steady: Callable[[], int], forward: Callable[[StallEvent], None] | None = None
    ) -> None:
        self._limit_us = limit_us
        self._steady = steady
        self._forward = forward
        self._lock = RLock()  # A signal handler may call the store.
        self._left_us = limit_us
        self._measured_at = steady()
        self._waits = 0
        self._forwarded_at = FAR_PAST
        self._checked_ticks: int | None = None
        """The real time of the last check. A jump of a test's clock is not a freeze."""
        self._forgives_freeze = True

    @property
    def reason(self) -> str:
        return f"stalled: it reported no progress for {format_us(self._limit_us)}"

    def has_run_out(self) -> bool:
        with self._lock:
            self._count_down()
            return not self._left_us

    def next_check_us(self) -> int:
        """Return how long to wait before calling this again, or 0 if the run has stalled."""
        with self._lock:
            self._count_down()
            self._checked_ticks = ticks()
            return min(CHECK_US, max(self._left_us, RESOLUTION_US) if self._left_us and self._waits else self._left_us)

    def record(self, event: StallEvent) -> None:
        """Apply an event. Once the time has run out, none brings it back."""
        with self._lock:
            self._count_down()
            if event != "progress":
                self._waits = max(0, self._waits + (1 if event == "wait begins" else -1))
            else:
                self._left_us = self._left_us and self._limit_us
                self._forgives_freeze = True
                if self._measured_at < self._forwarded_at + RESOLUTION_US:
                    return
                self._forwarded_at = self._measured_at
            if self._forward is not None:
                self._forward(event)

    @contextmanager
    def paused(self) -> Generator[None]:
        self.record("wait begins")
        try:
            yield
        finally:
            self.record("wait ends")

    def _count_down(self) -> None:
        now = self._steady()
        was_frozen = self._checked_ticks is not None and ticks() - self._checked_ticks > FROZEN_US * 1000
        if was_frozen and self._forgives_freeze:
            self._left_us = self._limit_us
            self._checked_ticks = ticks()
            self._forgives_freeze = False
        elif not self._waits:
            self._left_us = max(0, self._left_us - (now - self._measured_at))
        self._measured_at = now
