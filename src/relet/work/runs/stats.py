"""Count a worker's run outcomes, durations and events in memory.

The increments are written to the store once a second.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Sequence
from threading import Lock
from typing import Any

from relet.job.outcome import Ended
from relet.job.settlement import RunGroupKey, RunTiming, Settle, SettleAnswer, group_runs
from relet.job.state import State
from relet.rules.monitoring.run_stats import (
    BOUNDS_US,
    COLUMNS,
    ERRORS,
    EXCUSED,
    EXCUSED_INDEX,
    EXPIRED_INDEX,
    RUN,
    RUN_MAX,
    RUN_US,
    WAIT,
    WAIT_MAX,
    WAIT_US,
    RunResult,
    bucket,
    classify_run,
    counter_index,
)
from relet.store.port.metrics import PendingStats
from relet.work import activity_log

CLAIMED = "job.claimed"
"""The event that a job was claimed. It is too frequent to emit, so it is only counted."""
DELAYED = "limit.delayed"
"""The event that a queue has hit its rate limit. It happens very often, so it is counted and not emitted."""

MAX_SINGLE_LOOKUPS = 8
"""The batch size up to which durations are added to a histogram one by one.

For a larger batch, it is faster to go through the histogram's buckets and count the durations in each.
"""


class WorkerRunStats:
    """Counts a worker's finished jobs by queue and task, and tracks which counts still have to be saved.

    Only the `Dispatcher` adds to the counts, by calling `settled()` after it has saved the jobs' results. It passes
    `written=True` if that transaction has also updated the store's counts, so that those jobs are not counted twice.
    """

    def __init__(self) -> None:
        self._rows: dict[tuple[str, str], list[int]] = {}
        self._totals = [0] * len(COLUMNS)
        """The outcome counts, summed over all queues and tasks."""
        self._saved: dict[tuple[str, str], list[int]] = {}
        self._dirty: set[tuple[str, str]] = set()
        """The (queue, task) pairs that may have unsaved changes. Among thousands of queues, usually only a few do."""
        self._events: Counter[str] = Counter()
        self._events_saved: Counter[str] = Counter()
        self._lock = Lock()

    # ── counting ──────────────────────────────────────────────────────────────────────────────────────────────────
    def settled(self, settles: Sequence[Settle], answers: Sequence[SettleAnswer], *, written: bool = False) -> None:
        """Count the finished runs whose outcomes the store has accepted."""
        if answers.count(_ACCEPTED) < len(answers):
            settles = [
                settle for settle, answer in zip(settles, answers, strict=True) if answer in (_ACCEPTED, _REPLAYED)
            ]
        with self._lock:
            for kind, waited, took in group_runs(settles):
                self._count(kind, waited, took, written)

    def settled_elsewhere(self, ran: RunTiming, ended: Ended, answer: SettleAnswer) -> None:
        """Count a job whose result was saved in the task's own `ctx.transaction()`.

        Only the in-memory statistics change, because that transaction has already updated the store's.
        """
        if ended is Ended.SUCCESS and (answer is _ACCEPTED or answer is _REPLAYED):
            with self._lock:
                self._count((ran[0], ran[1], _SUCCEEDED, ended), [ran[2]], [ran[3]], written=True)

    def _count(self, kind: RunGroupKey, waited: Sequence[int], took: Sequence[int], written: bool) -> None:
        queue, task, to, ended = kind
        row = self._rows.get((queue, task)) or self._rows.setdefault((queue, task), [0] * len(COLUMNS))
        saved = self._saved.get((queue, task)) or self._saved.setdefault((queue, task), [0] * len(COLUMNS))
        result_column = 0 if to is _SUCCEEDED else counter_index(classify_run(ended, to))
        for column in (result_column, EXCUSED_INDEX) if ended in EXCUSED else (result_column,):
            row[column] += len(took)
            self._totals[column] += len(took)
            saved[column] += len(took) if written else 0
        if min(took) < 0:  # A negative duration marks a run that never started.
            row[EXPIRED_INDEX] += len(took) if ended is Ended.EXPIRE else 0
            waited = [wait for wait, run in zip(waited, took, strict=True) if run >= 0]
        _add_durations(row, RUN_US, RUN, RUN_MAX, sorted(took))
        _add_durations(row, WAIT_US, WAIT, WAIT_MAX, sorted(waited))
        self._dirty.add((queue, task))

    def count(self, event: str, times: int = 1) -> None:
        """Count occurrences of a named event. May be called from any thread."""
        with self._lock:
            self._events[event] += times

    def __call__(self, event: str, /, **fields: Any) -> None:  # noqa: ARG002  as an emitter it only counts events
        if event not in activity_log.EVENTS:
            self.count(event)

    # ── saving ────────────────────────────────────────────────────────────────────────────────────────────────────
    def unwritten(self) -> PendingStats:
        """Return the job statistics and event counts that were collected since the last write to the store."""
        rows: dict[tuple[str, str], Sequence[int]] = {}
        with self._lock:
            for key in self._dirty:
                increments = [now - before for now, before in zip(self._rows[key], self._saved[key], strict=True)]
                if any(increments):
                    rows[key] = increments
            self._dirty = set(rows)
            return PendingStats(rows, self._events - self._events_saved)

    def mark_written(self, stats: PendingStats) -> None:
        """Mark these run statistics as saved in the store, so that they are not written again."""
        with self._lock:
            for key, increments in stats.rows.items():
                saved = self._saved[key] = [
                    before + more for before, more in zip(self._saved[key], increments, strict=True)
                ]
                row = self._rows[key]
                # The maximum wait and run times describe only the jobs since the last write, so reset them.
                for column in (WAIT_MAX, RUN_MAX):
                    saved[column] = 0
                    if row[column] == increments[column]:
                        row[column] = 0
                if row == saved:
                    self._dirty.discard(key)
            self._events_saved.update(stats.events)

    @property
    def dead(self) -> int:
        """The number of jobs that became dead letters since the worker started."""
        return self._totals[_DEAD]

    def results(self) -> dict[RunResult, int]:
        """Return the number of runs with each result since the worker started."""
        return {result: self._totals[counter_index(result)] for result in RunResult}

    def ended_runs(self) -> tuple[int, ...]:
        """Return the numbers of runs that have ended since the worker started, for all outcomes."""
        return tuple(self._totals)

    def totals(self) -> tuple[int, int]:
        """Return the numbers of successful and failed runs since the worker started.

        Only failures caused by the job itself are counted.
        """
        row = self._totals
        return row[0], sum(row[column] for column in _ERRORS) - row[EXCUSED_INDEX]


def _add_durations(row: list[int], total: int, first: int, longest: int, times: list[int]) -> None:
    """Add the durations in `times` to the statistics in `row`, which cover one queue and task.

    The other arguments are indexes into `row`: `total` for the sum, `longest` for the maximum, and `first` for the
    first histogram bucket. `times` must be sorted. Negative values stand for unknown durations, and are skipped.
    """
    del times[: bisect_right(times, -1)]
    row[total] += sum(times)
    row[longest] = max([row[longest], *times[-1:]])
    if len(times) <= MAX_SINGLE_LOOKUPS:
        for us in times:
            row[first + bucket(us)] += 1
        return
    before = 0
    for column, bound in enumerate(BOUNDS_US, first):
        if before == len(times):
            return
        upto = bisect_right(times, bound, before)
        row[column] += upto - before
        before = upto
    row[first + len(BOUNDS_US)] += len(times) - before


_DEAD = counter_index(RunResult.DEAD)
_ERRORS = tuple(map(counter_index, ERRORS))
_ACCEPTED = SettleAnswer.ACCEPTED
_REPLAYED = SettleAnswer.REPLAYED
_SUCCEEDED = State.SUCCEEDED
assert counter_index(RunResult.SUCCEEDED) == 0
