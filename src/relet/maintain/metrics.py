"""A worker's periodic monitoring work: save its statistics, record the queue lengths, and run the health checks."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from typing import Protocol

import msgspec

from relet.errors import OutcomeUnknown
from relet.maintain.downtime import DowntimeTracker
from relet.maintain.pending_check import DEPTH_US, PendingCheck
from relet.rules.monitoring.health import HealthTally, Rules
from relet.runtime.clock import SECOND, Clock
from relet.runtime.events import Emitter
from relet.store.port.isolation import Selection
from relet.store.port.metrics import HealthChange, PendingStats
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store
from relet.store.port.values import SessionStats

HEALTH_CHECK_US = 5 * SECOND
COUNT_BATCH = 10_000


class Counts(Protocol):
    """The statistics about job runs that a worker has collected in memory."""

    def unwritten(self) -> PendingStats:
        """Return the statistics that have not been written to the store yet."""
        ...

    def mark_written(self, stats: PendingStats) -> None:
        """Record that these statistics have been saved to the store, so that they are not saved twice."""
        ...

    def totals(self) -> tuple[int, int]:
        """Return the numbers of successful and of failed runs since the worker started.

        Only failures caused by the job itself count.
        """
        ...


class WriteMetrics:
    """Write the worker's new statistics to the store once a second, and run the health checks.

    The statistics are written in one transaction. If its reply is lost, the write is not repeated, so that nothing is
    counted twice.

    Every few seconds, each worker checks its own health, and one worker checks the health of the whole system.
    """

    name = "record metrics"
    every_us = SECOND

    def __init__(
        self,
        counts: Counts,
        worker: str,
        rules: Rules | None,
        clock: Clock,
        emit: Emitter,
        downtime: DowntimeTracker | None = None,
        pending_check: PendingCheck | None = None,
    ) -> None:
        """Set up the background work that saves a worker's statistics and runs health checks.

        - `rules`: the thresholds for the health checks. None turns the checks off.
        - `pending_check`: the worker's regular poll for background work, which also says when the queue lengths should
          be recorded. Without it, this class makes a query of its own to find that out.
        """
        self._pending_check = pending_check
        self._downtime = downtime
        self._counts = counts
        self._worker = worker
        self._rules = rules
        self._clock = clock
        self._emit = emit
        self._samples: deque[tuple[int, int, int]] = deque([(clock.steady(), 0, 0)])
        """Recent samples of the worker's totals, as (time, successes, failures).

        The oldest sample is from before the health check's time window, and serves as the baseline for that window.
        """
        self._evaluated_at = clock.steady() - HEALTH_CHECK_US
        """The time of this worker's last health check.

        The initial value is backdated, so that a new worker runs a check at once. The stored health status may be out
        of date until then.
        """
        self._last_tally: HealthTally | None = None

    def run(self, store: Store) -> int | None:
        if unwritten := self._counts.unwritten():
            store.isolation.batch("metrics", partial(self._add_selected, store, unwritten))
        if self._rules is not None:
            self._evaluate_health(store, self._rules)
        return None

    def _evaluate_health(self, store: Store, rules: Rules) -> None:
        run_one = store.isolation.run_one
        due = run_one("the count of waiting jobs", partial(self._record_depths, store, rules))
        # Before the health check, save the periods in which this worker was suspended or could not write.
        # Otherwise the check could wrongly report that no worker was running in those periods.
        run_one("outage records", partial(self._record_downtime, store))
        now = self._clock.steady()
        worker_check_due = now - self._evaluated_at >= HEALTH_CHECK_US
        # Run the health check even if recording the queue lengths has failed (`due` is None).
        if due or (due is None and worker_check_due):
            # Update the statistics for jobs that no worker finished, such as jobs cancelled in the queue.
            while store.count_ends(COUNT_BATCH) == COUNT_BATCH:
                pass
            self._emit_changes(store.evaluate_health(rules))
        if worker_check_due:
            self._evaluated_at = now
            run_one(f"worker {self._worker}", partial(self._evaluate_worker, store, self._tally(now, rules), rules))

    def _record_depths(self, store: Store, rules: Rules) -> bool:
        """Record the queue depths and return True, unless it is too early or another worker has done so."""
        wanted = self._pending_check is None or (
            PendingWork.DEPTH in self._pending_check.pending and not store.confirm_health(rules)
        )
        return wanted and store.record_depths(DEPTH_US)

    def _evaluate_worker(self, store: Store, tally: HealthTally, rules: Rules) -> None:
        if tally.errors or tally != self._last_tally:
            change = store.evaluate_worker_health(self._worker, tally, rules)
            self._last_tally = tally
            self._emit_changes([] if change is None else [change])

    def _record_downtime(self, store: Store) -> None:
        if self._downtime is not None and (periods := self._downtime.unrecorded(store.delays())):
            store.record_downtime(self._worker, periods)
            self._downtime.mark_recorded()

    def _add_selected(self, store: Store, counted: PendingStats, selection: Selection) -> None:
        chosen = set(selection.take([*counted.rows, *counted.events], "the metrics of queue and task", lambda key: key))
        rows = {key: row for key, row in counted.rows.items() if key in chosen}
        events = {name: count for name, count in counted.events.items() if name in chosen}
        selected = PendingStats(rows, events)
        if not selected:
            return
        try:
            store.add_run_stats(selected)
        except OutcomeUnknown:
            self._counts.mark_written(selected)
            raise
        self._counts.mark_written(selected)

    def _tally(self, now: int, rules: Rules) -> HealthTally:
        """Return the numbers of this worker's successful and failed runs within the health window."""
        succeeded, failed = self._counts.totals()
        self._samples.append((now, succeeded, failed))
        while len(self._samples) > 1 and self._samples[1][0] <= now - rules.window_us:
            self._samples.popleft()
        _, before, failed_before = self._samples[0]
        return HealthTally(succeeded - before, failed - failed_before)

    def _emit_changes(self, changes: Iterable[HealthChange]) -> None:
        for change in changes:
            subject = change.subject.replace(":", " ", 1) or "all together"
            self._emit("health.back" if change.healthy else "health.lost", who=subject, because=change.because)


class PublishCounts(msgspec.Struct):
    """Save the worker's counts of finished and failed runs once a second, so that operators see current numbers.

    Otherwise the counts would be saved only when the worker renews its lease.
    """

    name = "publish counts"
    every_us = SECOND

    session: Callable[[], bytes | None]
    beat: Callable[[], SessionStats]
    _published: tuple[bytes, int, int] | None = None

    def run(self, store: Store) -> int | None:
        session = self.session()
        beat = self.beat()
        if session is not None and (counts := (session, beat.done, beat.failed)) != self._published:
            store.report_session_stats(session, beat)
            self._published = counts
        return None
