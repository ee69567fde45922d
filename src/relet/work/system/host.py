"""Read the host name, and the CPU usage of this process."""

from __future__ import annotations

import os

from relet.runtime.clock import MS, SECOND, Clock
from relet.runtime.platform.host import node_name, thread_sleep_count

MAX_WAKE_GAP_US = 50 * MS
"""A thread that waits for the GIL wakes once per switch interval, which is 5 ms or less. This allows for a busy host."""


def host_name() -> str:
    """Return the host name in ASCII, or "unknown"."""
    return node_name().encode("ascii", "replace").decode() or "unknown"


def cpu_us() -> int:
    """Return the user and system CPU time of this process in microseconds."""
    used = os.times()
    return round((used.user + used.system) * SECOND)


class StallDetector:
    """Detects long stalls of a thread, and tells whether the process was suspended or another thread held the GIL."""

    def __init__(self, clock: Clock, long_us: int) -> None:
        self._clock = clock
        self._long_us = long_us
        self._at = clock.steady()
        self._used = cpu_us()
        self._sleeps = thread_sleep_count()
        self.gil_was_held = False
        """True if this thread has just stalled for a long time, because another thread was holding the GIL.

        The evidence is that the process kept using the CPU, or that this thread kept waking up to ask for the GIL. A
        frozen process does neither.
        """

    def beat(self) -> int:
        """Update `gil_was_held` for the time since the last call, and return the current monotonic time."""
        now = self._clock.steady()
        used = cpu_us()
        sleeps = thread_sleep_count()
        gap_us = now - self._at
        kept_waking = (sleeps - self._sleeps) * MAX_WAKE_GAP_US > gap_us
        kept_computing = 3 * (used - self._used) > gap_us
        self.gil_was_held = gap_us > self._long_us and (kept_waking or kept_computing)
        self._sleeps = sleeps
        self._at = now
        self._used = used
        return now
