"""Track the periods in which this process was alive but could not work.

That happens when the process is suspended, or when it cannot write to the store. To other workers, it looks as if no
worker had been running. Only this process knows the real cause, so it records the cause in the store afterwards.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from threading import Lock
from typing import NamedTuple

from relet.runtime.clock import SECOND, Clock
from relet.store.connections.connectivity import Connectivity
from relet.store.port.metrics import Downtime

MIN_DOWNTIME_US = 5 * SECOND
"""Interruptions that are shorter than this are ignored."""

REFUSED = "the store could not be written to"
SUSPENDED = "{worker} did not run: its process or its host was suspended"


class _Span(NamedTuple):
    since: int
    until: int

    @property
    def us(self) -> int:
        return self.until - self.since

    def overlap_us(self, other: _Span) -> int:
        return min(self.until, other.until) - max(self.since, other.since)


class DowntimeTracker:
    """Detects when this process was suspended or could not write. Its clock keeps counting while the host sleeps."""

    def __init__(
        self, worker: str, connectivity: Connectivity, clock: Clock, slept: Callable[[], int], cpu_us: Callable[[], int]
    ) -> None:
        self._worker = worker
        self._connectivity = connectivity
        self._clock = clock
        self._slept = slept
        self._cpu_us = cpu_us
        self._lock = Lock()
        self._at = self._now()
        self._cpu_used_us = cpu_us()
        self._suspensions: list[_Span] = []
        self._refused: list[_Span] = []

    def _now(self) -> int:
        return self._clock.steady() + self._slept()

    def beat(self) -> None:
        """Record that the process is running. Call this about once a second, from a thread that never blocks.

        A long gap between two calls is recorded as a suspension of the process. The exception is a gap in which the
        process kept using the CPU, which only means that a job was holding the GIL.
        """
        with self._lock:
            now = self._now()
            used = self._cpu_us()
            span = _Span(self._at, now)
            if span.us > MIN_DOWNTIME_US and 2 * (used - self._cpu_used_us) < span.us:
                self._suspensions.append(span)
            self._at = now
            self._cpu_used_us = used

    def unrecorded(self, delays: Sequence[tuple[int, int]]) -> list[Downtime]:
        """Return the periods of downtime that are not saved in the store yet.

        A period that is still going on is included, and later calls return it again with a later end.

        `delays` lists further (start, end) periods to count, in which the database connection reported delayed writes.
        """
        self.beat()
        for since, until in delays:
            self._connectivity.record_outage(since, until)
        slept = self._slept()
        now = self._now()
        refused = [_Span(since + slept, until + slept) for since, until in self._connectivity.take_outages()]
        with self._lock:
            for span in refused:
                if span.us > MIN_DOWNTIME_US and not self._is_due_to_suspension(span):
                    self._refused = [*(known for known in self._refused if known.overlap_us(span) <= 0), span]
            spans = [(span, REFUSED) for span in self._refused]
            spans += [(span, SUSPENDED.format(worker=self._worker)) for span in self._suspensions]
        return [Downtime(now - span.since, now - span.until, because) for span, because in sorted(spans)]

    def _is_due_to_suspension(self, refused: _Span) -> bool:
        """Return whether the store only seemed to be down in the period `refused`, because this process was suspended.

        That is assumed if one suspension covered more than half of the period.
        """
        return any(2 * refused.overlap_us(suspension) > refused.us for suspension in self._suspensions)

    def mark_recorded(self) -> None:
        """Forget all tracked downtime, because it has been written to the store."""
        with self._lock:
            self._refused = []
            self._suspensions = []
