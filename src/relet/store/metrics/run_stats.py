"""Store and read statistics about job runs, and the number of jobs in each queue.

Each worker regularly adds what it has counted since its last write. One worker samples the queue sizes on behalf of
all. Rows are always written in the same order, so two workers that update the same rows cannot deadlock.

The outcome of a run is counted in the transaction that saves it, so no count is lost when a worker is killed. To avoid
waiting for locks, that transaction only inserts one row per queue and task into the table `ran`. The next worker that
writes statistics adds those rows to the totals. Durations and expiries are collected in the worker's memory, so the last
second of them can be lost.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from relet.job.settlement import Settle, SettleAnswer, group_runs
from relet.rules.monitoring.health import HealthTally
from relet.rules.monitoring.run_stats import (
    COLUMNS,
    EXCUSED,
    EXCUSED_INDEX,
    RunCounters,
    RunResult,
    classify_run,
    counter_index,
)
from relet.rules.webhooks import webhook
from relet.runtime.clock import DAY, FAR_FUTURE, HOUR, MINUTE
from relet.store.db.contention import BatchWork, StoreMethods, one_statement
from relet.store.db.db_connection import Row, Tx, now_in
from relet.store.limits.queues import all_queues
from relet.store.port.isolation import Selection
from relet.store.port.metrics import DepthRow, PendingStats, RunStatsPoint, RunStatsTotal
from relet.store.port.rows import QueueRow

RETENTION_US = {MINUTE: 6 * HOUR, HOUR: 35 * DAY}
"""How long time buckets are kept, by bucket length."""

ALL_TIMES_US = FAR_FUTURE
"""A time interval so long that grouping the statistics by it gives a single total for all time."""

MAX_PENDING_COUNTS = 10_000
"""The most rows of the table `ran` that one transaction adds to the run statistics."""

DEPTH_RETENTION_US = DAY

HEALTH_HISTORY_RETENTION_US = 400 * DAY


_ACCEPTED = SettleAnswer.ACCEPTED


class RunCount(NamedTuple):
    """A row of the table `ran`: one transaction saved `n` runs of `task` in `queue` with the outcome `came`."""

    queue: str
    task: str
    came: str
    excused: int
    """1 if these runs failed on purpose, by raising `Reject` or `RetryLater`, and otherwise 0.

    Such failures do not make a queue unhealthy. See `relet.rules.monitoring.run_stats.EXCUSED`.
    """
    n: int


def count_by_outcome(settles: Sequence[Settle]) -> list[RunCount]:
    """Count these finished runs by queue, task and outcome."""
    return [
        RunCount(queue, task, classify_run(ended, to).value, int(ended in EXCUSED), len(took))
        for (queue, task, to, ended), _, took in group_runs(settles)
    ]


def count_runs(tx: Tx, settles: Sequence[Settle], answers: Sequence[SettleAnswer]) -> None:
    """Add the runs whose settles the store has accepted to the statistics. Call this in the settles' transaction."""
    if answers.count(_ACCEPTED) < len(answers):
        settles = [settle for settle, answer in zip(settles, answers, strict=True) if answer is _ACCEPTED]
    if rows := count_by_outcome(settles):
        tx.many("ran_add", [row._asdict() for row in rows])


class RunStatsMethods(StoreMethods):
    """Store methods through which workers write metrics.

    Unlike jobs, the last second of metrics may be lost in a crash.
    """

    def add_run_stats(self, news: PendingStats) -> None:
        """Add a process's latest job statistics and event counts to the stored totals. This is not idempotent."""
        # Save this worker's statistics, together with the run counts that all workers have left in the table `ran`.
        # If a bad row in that table makes the write fail, save only this worker's. `count_ends` reports the bad row.
        with_turns = partial(self._add_figures, news, MAX_PENDING_COUNTS)
        self.isolation.with_fallback("add figures", with_turns, partial(self._add_figures, news, 0))

    def _add_figures(self, news: PendingStats, most_ran: int) -> None:
        with self._db.write() as tx:
            self._relax_durability(tx)
            rows = _summed(tx.all("ran_take", limit=most_ran), ())
            for key, row in news.rows.items():
                _add(rows, key, row)
            tx.many("stats_add", _as_params(rows))
            tx.many("event_add", [{"event": event, "n": n} for event, n in sorted(news.events.items())])

    def count_ends(self, limit: int) -> int:
        """Add the jobs that ended outside a worker, for example by cancellation, to the statistics.

        Each job is counted exactly once. Handles at most `limit` jobs, and returns their number.
        """

        def by_task() -> int:
            return max(self._write_batch("job counts", partial(_count_ends_of_selected, limit)), default=0)

        return self.isolation.with_fallback("job counts", partial(self._count_all_ends, limit), by_task)

    def _count_all_ends(self, limit: int) -> int:
        with self._db.write() as tx:
            self._relax_durability(tx)
            ended = tx.all("uncounted_take", limit=limit)
            ran = tx.all("ran_take", limit=limit)
            tx.many("stats_add", _as_params(_summed(ran, ended)))
            return max(len(ended), len(ran))

    def claim_node_check(self, every_us: int) -> bool:
        """Return whether the caller should check the health of the database servers now.

        Only one caller within `every_us` gets True, so that workers do not repeat each other's checks.
        """
        with self._db.write() as tx:
            return tx.run("done_claim", what="node check", every_us=every_us) > 0

    def record_node_health(self, *, is_degraded: bool) -> None:
        """Track when the database servers were last healthy, to show how long a problem has lasted.

        The current time is saved if the servers are healthy, or if this is the first check. It is read back as
        `ProblemFacts.nodes_healthy_at`.
        """
        with self._db.write() as tx:
            if not (is_degraded and tx.all("done_at", what="nodes healthy")):
                tx.run("done_claim", what="nodes healthy", every_us=0)

    def record_depths(self, every_us: int, cap: int = 100_000) -> bool:
        """Record how many jobs each queue has. Counting stops at `cap` jobs.

        Returns False and does nothing if the last count is less than `every_us` old. A large backlog is slow to count,
        so it is counted only once a minute. Large means at least `cap / 10` scheduled or waiting jobs.
        """
        with self._db.write() as tx:
            if not tx.run("done_claim", what="depth", every_us=every_us):
                return False
        # Count in a separate read transaction, because counting can be slow and a write would block other writers.
        with self._db.read() as tx:
            now = now_in(tx)
            known = [DepthRow(*row) for row in tx.all("depth_points", since_at=now // MINUTE * MINUTE, queue="")]
            if sum(row.scheduled + row.waiting for row in known if row.at <= now) >= cap // 10:
                # The queues are so long that counting takes 0.1 seconds or more, so reuse this minute's earlier counts.
                return True
            queues = all_queues(tx, cap)
        self._write_batch("queue depths", partial(self._put_depth, queues, now))
        return True

    def _put_depth(self, candidates: Sequence[QueueRow], now: int, tx: Tx, selection: Selection) -> None:
        queues = selection.take(candidates, "queue", lambda row: row.name)
        self._relax_durability(tx)
        ages = [0 if row.oldest_ready_at is None else max(0, now - row.oldest_ready_at) for row in queues]
        rows = [row._asdict() | {"queue": row.name, "oldest_us": us} for row, us in zip(queues, ages, strict=True)]
        tx.many("depth_put", rows)


_Rows = dict[tuple[str, str], list[int]]


def _count_ends_of_selected(limit: int, tx: Tx, selection: Selection) -> int:
    tasks = selection.take(tx.all("isolated_counted_tasks"), "the metrics of queue and task", tuple)
    wanted = [{"queue": queue, "task": task, "limit": limit} for queue, task in tasks]
    ended = tx.each("isolated_uncounted_take", wanted)
    ran = tx.each("isolated_ran_take", wanted)
    tx.many("stats_add", _as_params(_summed(ran, ended)))
    return min(limit, max(len(ended), len(ran)))


def _summed(ran: Iterable[Row], uncounted: Iterable[Row]) -> _Rows:
    """Add up, by queue and task, the finished jobs that the statistics do not include yet.

    `ran` holds the run counts that workers have recorded. `uncounted` has a row for each job that no worker finished,
    such as a job that was cancelled in the queue.
    """
    rows: _Rows = {}
    for queue, task, outcome, excused, n in ran:
        _add(rows, (queue, task), _counts_row(outcome, excused, n))
    for (queue, task, outcome), n in Counter(uncounted).items():
        _add(rows, (queue, task), _counts_row(outcome, 0, n))
    return rows


def _counts_row(outcome: str, excused: int, n: int) -> list[int]:
    row = [0] * len(COLUMNS)
    row[counter_index(RunResult(outcome))], row[EXCUSED_INDEX] = int(n), int(excused * n)
    return row


def _add(rows: _Rows, key: tuple[str, str], more: Sequence[int]) -> None:
    existing = rows.get(key)
    rows[key] = list(more if existing is None else RunCounters.sum((existing, more)).counts)


def _as_params(rows: Mapping[tuple[str, str], Sequence[int]]) -> list[dict[str, object]]:
    return [
        {"queue": queue, "task": task, **dict(zip(COLUMNS, row, strict=True))}
        for (queue, task), row in sorted(rows.items())
    ]


class RunStatsReading(StoreMethods):
    """The store methods that read run statistics and queue depths."""

    def run_stats_series(self, since_at: int, span_us: int, queue: str = "", task: str = "") -> list[RunStatsPoint]:
        """Return run statistics since `since_at` in buckets of `span_us`, oldest first. Empty buckets are omitted.

        Data by minute is kept for some hours. Data by hour, used if `span_us` is a whole number of hours, is kept for a
        month.
        """
        step_us = HOUR if span_us % HOUR == 0 else MINUTE
        since_at = since_at // span_us * span_us
        wanted = {"since_at": since_at, "queue": queue, "task": task}
        rows = self._read_rows("stats_rows", step_us=step_us, span_us=span_us, n=0, **wanted)
        return [RunStatsPoint(at, RunCounters(tuple(counts))) for at, _, _, *counts in rows]

    def run_stats_totals(self, since_at: int | None = None, queue: str = "") -> list[RunStatsTotal]:
        """Return total run statistics by queue and task since `since_at`, or for all time if it is None."""
        with self._db.read() as tx:
            return read_totals(tx, since_at, queue)

    def event_counts(self) -> dict[str, int]:
        """Return the all-time number of events by event name."""
        return {event: int(n) for event, n in self._read_rows("event_counts")}

    def depths(self, since_at: int, queue: str = "") -> list[DepthRow]:
        """Return the job counts of queues by minute, oldest first. They are kept for a day."""
        return [
            DepthRow(*row) for row in self._read_rows("depth_points", since_at=since_at // MINUTE * MINUTE, queue=queue)
        ]


def read_totals(tx: Tx, since_at: int | None, queue: str = "") -> list[RunStatsTotal]:
    """Return the run statistics of each queue and task since `since_at`, or of all time if it is None."""
    step_us, since_at = (0, 0) if since_at is None else _buckets_since(since_at, now_in(tx))
    wanted = {"since_at": since_at, "queue": queue, "task": ""}
    rows = tx.all("stats_rows", step_us=step_us, span_us=ALL_TIMES_US, n=1, **wanted)
    totals: _Rows = {(row_queue, task): counts for _, row_queue, task, *counts in rows}
    for row_queue, task, outcome, excused, n in tx.all("ran_rows", queue=queue):
        _add(totals, (row_queue, task), _counts_row(outcome, excused, n))
    return [RunStatsTotal(*key, RunCounters(tuple(totals[key]))) for key in sorted(totals)]


def read_health_tallies(tx: Tx, now: int, window_us: int) -> dict[str, HealthTally]:
    """Return each queue's successes and failures within the window, which are the input of the health rules.

    Webhook deliveries do not count, because the receiving servers cause their failures.
    """
    step_us, since_at = _buckets_since(now - window_us, now)
    rows = tx.all("stats_health_tallies", step_us=step_us, since_at=since_at, task=webhook.TASK)
    return {queue: HealthTally(succeeded, faults) for queue, succeeded, faults in rows}


def _buckets_since(since_at: int, now: int) -> tuple[int, int]:
    """Return the bucket size in microseconds and the first bucket's start time, for statistics since `since_at`.

    The size is one minute, or one hour if per-minute statistics are not kept that far back.
    """
    step_us = MINUTE if now - since_at <= RETENTION_US[MINUTE] else HOUR
    return step_us, since_at // step_us * step_us


def by_queue(figure_sums: Iterable[RunStatsTotal]) -> dict[str, RunCounters]:
    """Add up these statistics by queue, across all tasks."""
    rows: dict[str, list[Sequence[int]]] = {}
    for figure_sum in figure_sums:
        rows.setdefault(figure_sum.queue, []).append(figure_sum.figure.counts)
    return {queue: RunCounters.sum(counts) for queue, counts in rows.items()}


def metrics_pruning_work() -> dict[str, BatchWork[int]]:
    """Return the functions that delete old metrics in the background, keyed by a descriptive name."""
    return {
        "old metrics by minute": one_statement("stats_prune", step_us=MINUTE, older_us=RETENTION_US[MINUTE]),
        "old metrics by hour": one_statement("stats_prune", step_us=HOUR, older_us=RETENTION_US[HOUR]),
        "old queue depths": one_statement("depth_prune", older_us=DEPTH_RETENTION_US),
        "old health changes": one_statement("health_prune", older_us=HEALTH_HISTORY_RETENTION_US),
        "old outages": one_statement("outages_prune", older_us=HEALTH_HISTORY_RETENTION_US),
    }
