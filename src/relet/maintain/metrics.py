"""A worker's periodic monitoring work: save its statistics, record the queue lengths, and run the health checks.

The worker also records when the PostgreSQL servers were last healthy, and the periods in which it could not work.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from functools import partial
from threading import Lock
from typing import NamedTuple, Protocol

import msgspec

from relet.errors import OutcomeUnknown, StoreError
from relet.maintain.pending_check import DEPTH_US, PendingCheck
from relet.records.cluster import ClusterHealth, is_degraded
from relet.rules.monitoring.health import HealthTally, Rules
from relet.runtime.clock import SECOND, Clock
from relet.runtime.events import Emitter
from relet.runtime.threads import Thread
from relet.store.connections.connectivity import Connectivity
from relet.store.node_status import has_several_nodes, query_nodes
from relet.store.open import is_postgres
from relet.store.port.isolation import Selection
from relet.store.port.metrics import Downtime, HealthChange, PendingStats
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
        self._write_stats(store)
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
        """Record the queue depths if it is time to and no other worker has done so.

        Return whether this worker recorded them.
        """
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

    def _write_stats(self, store: Store) -> None:
        if unwritten := self._counts.unwritten():
            store.isolation.batch("metrics", partial(self._add_selected, store, unwritten))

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
        """Return the numbers of this worker's successful and failed runs in the recent period over which health is
        evaluated.
        """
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


# ── The health of the PostgreSQL servers ──────────────────────────────────────────────────────────────────────────────
class RecordNodeHealth:
    """Record when the PostgreSQL servers were last healthy, so that Relet can report how long one has been down.

    PostgreSQL does not keep that time. One process checks the servers on behalf of all others. It does so in a separate
    thread, because connecting to a server that is down may block until a timeout.

    This is done only if the database URL lists several servers, such as a primary and its replicas.
    """

    name = "record node health"
    every_us = 30 * SECOND

    def __init__(self, open_store: Callable[[], Store], url: str) -> None:
        self._open_store = open_store
        self._url = url
        self._thread: Thread | None = None

    def run(self, store: Store) -> int | None:
        is_checking = self._thread is not None and self._thread.is_alive()
        if not is_checking and store.claim_node_check(self.every_us // 2):
            self._thread = Thread(target=self.check, name="relet-node-health", daemon=True)
            self._thread.start()
        return None

    def check(self) -> None:
        """Check the health of the PostgreSQL servers, and save the result if the database accepts writes."""
        health = ClusterHealth.of(query_nodes(self._url))
        if health.is_healthy:
            # Ignore a database error, because other maintenance tasks report outages and the next check tries again.
            with suppress(StoreError), closing(self._open_store()) as store:
                store.record_node_health(is_degraded=is_degraded(health))


def node_health_tasks(open_store: Callable[[], Store], url: str) -> list[RecordNodeHealth]:
    """Return a list with one `RecordNodeHealth` task if `url` lists several PostgreSQL hosts, or else an empty list.

    A cluster that Relet manages needs no such task, because its nodes record when they were last healthy.
    """
    return [RecordNodeHealth(open_store, url)] if is_postgres(url) and has_several_nodes(url) else []


# ── Downtime of this process ──────────────────────────────────────────────────────────────────────────────────────────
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
    """Detects when this process was alive, but was suspended or could not write to the store.

    To other workers, it looks as if no worker had been running. Only this process knows the real cause, so it records
    the cause in the store afterwards. It uses a clock that keeps counting while the host sleeps.
    """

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
        """Return the periods of downtime that this process has noticed, but has not yet saved in the database.

        Downtime means that the process was suspended, or could not write to the database. A period that is still going
        on is included, and later calls return it again with a later end.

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
        """Return whether the database only seemed to be down because this process was frozen.

        `refused` is the period in which the database seemed to be down. Returns True if one freeze covered more than
        half of that period.
        """
        return any(2 * refused.overlap_us(suspension) > refused.us for suspension in self._suspensions)

    def mark_recorded(self) -> None:
        """Forget all tracked downtime, because it has been written to the store."""
        with self._lock:
            self._refused = []
            self._suspensions = []
