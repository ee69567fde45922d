"""Statistics about job runs: their results, how long the jobs waited in the queue, and how long they ran.

The statistics are kept as a flat list of counters, called a row. Rows can be added together, so one row may cover a
single run, one minute or all time.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from enum import StrEnum
from itertools import pairwise
from operator import itemgetter

import msgspec

from relet.job.outcome import Ended
from relet.job.state import State
from relet.runtime.clock import MS, SECOND

BOUNDS_US = (
    *(MS, 5 * MS, 10 * MS, 25 * MS, 50 * MS, 100 * MS, 250 * MS, 500 * MS),
    *(SECOND, 2_500 * MS, 5 * SECOND, 10 * SECOND, 30 * SECOND, 60 * SECOND, 300 * SECOND, 1800 * SECOND),
)
"""The upper bounds of the histogram buckets. One extra bucket counts all longer times."""

BUCKETS = len(BOUNDS_US) + 1


class RunResult(StrEnum):
    """The result of a run, as categorized in statistics."""

    SUCCEEDED = "succeeded"
    FAILED = "failed"
    """The attempt failed, and the job will be retried."""
    DEAD = "dead"
    CANCELLED = "cancelled"
    SNOOZED = "snoozed"
    """The task postponed the job, which does not use an attempt."""
    RELEASED = "released"
    """The worker put the job back into its queue unfinished."""


ERRORS = (RunResult.FAILED, RunResult.DEAD)
"""The results that count as errors."""

EXCUSED = frozenset({Ended.REJECT, Ended.RETRY_LATER})
"""The failures that a task raises on purpose, because its data is unusable or a service is busy.

They do not make a queue or a worker count as unhealthy.
"""

OUTCOMES = len(RunResult)
WAIT_US = OUTCOMES
RUN_US = OUTCOMES + 1
"""The indexes of the total run time (`RUN_US`) and the total wait in the queue (`WAIT_US`)."""
WAIT = OUTCOMES + 2
RUN = OUTCOMES + 2 + BUCKETS
"""The start indexes of two histograms in a row of statistics: `WAIT` for queue wait times, `RUN` for run times."""

COLUMNS = (
    *(str(result) for result in RunResult),
    *("wait_us", "run_us"),
    *(f"wait_{n}" for n in range(BUCKETS)),
    *(f"run_{n}" for n in range(BUCKETS)),
    *("excused", "expired"),
    *("wait_max_us", "run_max_us"),
)
"""The name of each counter in a statistics row. These are also the columns of the database table."""
EXCUSED_INDEX = COLUMNS.index("excused")
"""The position in `COLUMNS` of the counter for errors that tasks raise on purpose (`Reject` and `RetryLater`)."""
EXPIRED_INDEX = COLUMNS.index("expired")
"""The position of the counter for expired jobs, which also count as cancelled."""
WAIT_MAX = EXPIRED_INDEX + 1
RUN_MAX = EXPIRED_INDEX + 2
"""The indexes of the longest run time (`RUN_MAX`) and the longest wait in the queue (`WAIT_MAX`).

Both come last in the row, because merging rows takes their maximum instead of their sum.
"""

_COUNTER_INDEXES = {result: index for index, result in enumerate(RunResult)}
_error_counts = itemgetter(*(_COUNTER_INDEXES[result] for result in ERRORS))
_processed_counts = itemgetter(*(_COUNTER_INDEXES[result] for result in (RunResult.SUCCEEDED, *ERRORS)))
_RESULT_BY_STATE = {
    State.SUCCEEDED: RunResult.SUCCEEDED,
    State.DEAD: RunResult.DEAD,
    State.CANCELLED: RunResult.CANCELLED,
    State.READY: RunResult.RELEASED,
}


def classify_run(ended: Ended, to: State) -> RunResult:
    """Classify a run for statistics, given how it ended and the new state of its job."""
    return _RESULT_BY_STATE.get(to) or (RunResult.SNOOZED if ended in (Ended.SNOOZE, Ended.WAIT) else RunResult.FAILED)


def counter_index(result: RunResult) -> int:
    return _COUNTER_INDEXES[result]


def bucket(us: int) -> int:
    """Return the index of the histogram bucket for a duration."""
    return bisect_left(BOUNDS_US, us)


class DurationHistogram(msgspec.Struct, frozen=True):
    """A histogram of durations, with their sum and their maximum."""

    total_us: int
    buckets: tuple[int, ...]
    max_us: int = 0
    """The longest duration. It may be 0 or too small for stored counts that lack it."""

    @property
    def count(self) -> int:
        return sum(self.buckets)

    @property
    def mean_us(self) -> int | None:
        """The mean duration, or None if the histogram is empty."""
        return self.total_us // self.count if self.count else None

    def quantile(self, q: float) -> int | None:
        """Estimate the quantile `q` (0.95 for p95) in microseconds. Return None if the histogram is empty.

        The estimate is in the correct bucket, and never exceeds the longest recorded duration.
        """
        if not (count := self.count):
            return None
        rank = q * count
        before = 0
        for index, bucket_count in enumerate(self.buckets):
            if bucket_count and before + bucket_count >= rank:
                low, high = self._bucket_range(index)
                return round(low + (high - low) * max(0.0, rank - before) / bucket_count)
            before += bucket_count
        return None

    def _bucket_range(self, index: int) -> tuple[float, float]:
        """Estimate the shortest and the longest duration in a histogram bucket.

        Quantiles are computed as if the durations were spread evenly over this range. Normally the range equals the
        bucket's bounds, but ends no later than the longest recorded duration.

        The least precise bucket (the largest count times width) gets a better estimate:

        1. Take the exact total of all durations, and subtract the estimated totals of the other buckets.
        2. Divide the rest by this bucket's count to get its mean.
        3. Narrow the range until that mean is in the middle.
        """
        edges = (0, *BOUNDS_US, max(BOUNDS_US[-1], self.max_us))
        if not self.max_us or any(self.buckets[bucket(self.max_us) + 1 :]):
            return edges[index], edges[index + 1]
        spans = [(n, low, min(high, self.max_us)) for n, (low, high) in zip(self.buckets, pairwise(edges), strict=True)]
        bucket_count, low, high = spans.pop(index)
        if any(n * (end - start) > bucket_count * (high - low) for n, start, end in spans):
            return low, high
        others = sum(n * (start + end) / 2 for n, start, end in spans)
        mean = min(high, max(low, (self.total_us - others) / bucket_count))
        reach = min(mean - low, high - mean)
        return mean - reach, mean + reach


class RunCounters(msgspec.Struct, frozen=True):
    """One row of run statistics. `COLUMNS` names its counters."""

    counts: tuple[int, ...] = (0,) * len(COLUMNS)

    def of(self, result: RunResult) -> int:
        """Return the number of runs with this result."""
        return self.counts[_COUNTER_INDEXES[result]]

    @property
    def processed(self) -> int:
        """The number of runs that succeeded or failed."""
        return sum(_processed_counts(self.counts))

    @property
    def errors(self) -> int:
        """The number of runs that failed."""
        return sum(_error_counts(self.counts))

    @property
    def failure_rate(self) -> float:
        """The fraction of processed runs that failed, from 0 to 1."""
        return self.errors / self.processed if self.processed else 0.0

    @property
    def wait(self) -> DurationHistogram:
        """The histogram of how long jobs were ready before they were claimed."""
        return DurationHistogram(self.counts[WAIT_US], self.counts[WAIT:RUN], self.counts[WAIT_MAX])

    @property
    def run(self) -> DurationHistogram:
        """The histogram of how long runs took."""
        return DurationHistogram(self.counts[RUN_US], self.counts[RUN:EXCUSED_INDEX], self.counts[RUN_MAX])

    @classmethod
    def sum(cls, rows: Iterable[Sequence[int]]) -> RunCounters:
        """Merge rows of counters into one."""
        columns = list(zip(*rows, strict=True))
        return cls((*map(sum, columns[:WAIT_MAX]), *map(max, columns[WAIT_MAX:]))) if columns else cls()
