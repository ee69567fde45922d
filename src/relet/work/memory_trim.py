"""Return the memory that finished jobs have freed to the operating system.

glibc keeps freed memory for the thread that allocated it. Jobs take turns on the threads, so a worker would otherwise
hold the peak of its largest job once for each slot.
"""

from __future__ import annotations

import ctypes
import sys
from collections.abc import Callable
from time import thread_time  # noqa: TID251  it measures processor time, which no clock of Relet does

from relet.runtime.clock import MS, SECOND
from relet.runtime.platform.host import rss_bytes
from relet.work.runs.runner import Runner

MIN_GROWTH_BYTES = 16 * 2**20
CHECK_DELAY_US = 25 * MS
"""The time from the end of a job to the check. Jobs that end meanwhile share that check."""
CHECK_INTERVAL_US = 100 * MS
"""The pause after a check that has found nothing, so that a stream of short jobs causes few checks."""
PAUSE_FACTOR = 10
"""A trim is followed by a pause of this many times its processor time, which limits what a large heap costs."""


def find_malloc_trim() -> Callable[[int], object] | None:
    """Return glibc's `malloc_trim`, or None with another C library."""
    return getattr(ctypes.CDLL(None), "malloc_trim", None) if sys.platform == "linux" else None


class MemoryTrim:
    """Trims the heap after jobs during which the process has grown. The watchdog's thread calls it."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._malloc_trim = find_malloc_trim()
        self._lowest_bytes = rss_bytes()
        """The smallest size of the process since the last trim."""
        self._suspects: set[object] = set()
        """The keys of the runs that may hold the memory that the last trim could not return."""
        self._paused_until = 0
        self._due_at: int | None = None

    def check(self, now: int) -> int | None:
        """Trim the heap if that is due, and return the time of the next check."""
        if self._malloc_trim is None or not self._runner.has_ended_runs:
            return None
        if self._due_at is None:
            self._due_at = max(now + CHECK_DELAY_US, self._paused_until)
        if now < self._due_at:
            return self._due_at
        self._due_at = None
        self._runner.has_ended_runs = False
        if self._may_have_freed_much():
            began_s = thread_time()
            self._malloc_trim(0)
            self._lowest_bytes = rss_bytes()
            self._paused_until = now + round(PAUSE_FACTOR * (thread_time() - began_s) * SECOND)
        else:
            self._paused_until = now + CHECK_INTERVAL_US
        return None

    def _may_have_freed_much(self) -> bool:
        size = rss_bytes()
        self._lowest_bytes = min(self._lowest_bytes, size)
        if size - self._lowest_bytes >= MIN_GROWTH_BYTES:
            self._suspects = set(self._runner.runs)
            return True
        ended = {key for key in self._suspects if key not in self._runner.runs}
        self._suspects -= ended
        return bool(ended)
