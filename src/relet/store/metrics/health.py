"""Evaluate and store the health of queues and workers, based on recent run statistics.

Any worker whose health check is due does the evaluation, and `relet.rules.monitoring.health` has the rules. The table
`health` has one row for each queue or worker that was ever unhealthy, and one for the whole system. Each change of
health is also stored as a row of its own, from which uptime is measured.

A queue that is no longer used is "retired". Its totals and its health are deleted, so that it leaves the metrics and
the pages.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from functools import partial

from relet.formats.textsafe import storable
from relet.job.stored_texts import IDLE
from relet.rules.monitoring.health import (
    HEALTHY,
    LOCKED_OUT,
    STALE_TURNS,
    UNSEEN_US,
    HealthPause,
    HealthState,
    HealthTally,
    Rules,
    evaluate_health,
    is_overdue,
)
from relet.rules.monitoring.run_stats import RunCounters
from relet.rules.monitoring.uptime import NO_WORKER
from relet.runtime.clock import DAY, HOUR
from relet.store.db.contention import StoreMethods
from relet.store.db.copies import IS_COPY, is_copy
from relet.store.db.db_connection import Tx, now_in
from relet.store.limits.queues import all_queues
from relet.store.metrics.outages import (
    LONG_GAP_US,
    MAX_CHECK_INTERVAL_US,
    OutageCheck,
    begin_check,
    outages_by_queue,
    pauses_of,
    record_check,
    update_outages,
)
from relet.store.metrics.run_stats import by_queue, read_health_tallies, read_totals
from relet.store.metrics.workers import session_rows
from relet.store.port.isolation import Selection
from relet.store.port.metrics import ALL, HealthChange, HealthReport, HealthRow, QueueHealthRow, WorkerHealthRow
from relet.store.port.rows import SessionRow

QUEUE = "queue:"
WORKER = "worker:"
_NEVER_UNHEALTHY = HealthRow(HEALTHY, None)


# ── Health ──


class HealthMethods(StoreMethods):
    """The store methods that evaluate health, shared by all database engines."""

    def evaluate_health(self, rules: Rules) -> list[HealthChange]:
        """Evaluate the health of each queue and of the whole system from recent statistics, and return the changes."""
        return [change for some in self._write_batch("health", partial(_evaluate_queues, rules)) for change in some]

    def confirm_health(self, rules: Rules) -> bool:
        """Try a quick health check that takes one SQL statement. Return False if a full check is needed.

        If the system is healthy and idle, this marks the stored queue sizes and health status as up to date. A full
        check (`record_depths` and `evaluate_health`) is still needed at least once a minute.
        """
        with self._db.write() as tx:
            return confirm_last_check(tx, rules)

    def evaluate_worker_health(self, worker: str, tally: HealthTally, rules: Rules) -> HealthChange | None:
        """Decide whether a worker is healthy, and return the change in its health, or None if there is no change.

        `tally` counts the worker's recent successes and failures. `rules` sets the thresholds and the time window.
        """
        subject = f"{WORKER}{worker}"
        with self._db.single_read() as tx:
            rows = tx.all("health_one", subject=subject)
            before = _health_row(*rows[0]) if rows else None
        standing = evaluate_health(rules, HEALTHY if before is None else before.standing, tally)
        if standing == (HEALTHY if before is None else before.standing):
            return None
        with self._db.write() as tx:
            return _write_health(tx, subject, before, standing, now_in(tx))


def _evaluate_queues(rules: Rules, tx: Tx, selection: Selection) -> list[HealthChange]:
    """Evaluate the health of the selected queues and of the whole system. The other queues keep their last status."""
    check = begin_check(tx, lock=True)
    pauses = pauses_of(tx)
    now = check.now
    update_outages(tx, check)
    _record_check_gap(tx, check)
    record_check(tx, check)
    before = read_all_health(tx)
    recent = read_health_tallies(tx, now, rules.window_us)
    queues = selection.take(_queue_states(rules, before, recent, pauses), "queue")
    evaluated = {f"{QUEUE}{queue}": state for queue, state in queues}
    gone = _drop_gone_workers(tx, before, evaluated)
    changes = [
        change
        for subject, state in evaluated.items()
        if (change := _write_health(tx, subject, before.get(subject), state, now)) is not None
    ]
    unchanged = {subject: row.standing for subject, row in before.items() if subject not in {*evaluated, *gone, ALL}}
    unhealthy = [subject for subject, state in (unchanged | evaluated).items() if not state.healthy]
    overall = HealthState(not unhealthy, bool(unhealthy), _summarize_problems(unhealthy))
    overall_change = _write_health(tx, ALL, before.get(ALL), overall, now, always=True)
    return changes if overall_change is None else [*changes, overall_change]


def confirm_last_check(tx: Tx, rules: Rules) -> bool:
    """Do the work of `HealthMethods.confirm_health` in an open transaction."""
    spans = {"between_us": MAX_CHECK_INTERVAL_US, "quiet_us": LONG_GAP_US, "window_us": rules.window_us}
    return bool(tx.all("health_check_confirm", n=STALE_TURNS, because=IDLE, **spans))


class HealthReading(StoreMethods):
    """The store methods that read health reports and health history."""

    def health_report(self, rules: Rules, cap: int = 100_000) -> HealthReport:
        """Return the health of the system, queues and workers, with the underlying counts. Job counts stop at `cap`."""
        with self._db.read() as tx:
            now, looked_at, _ = begin_check(tx)
            sessions = session_rows(tx, 0)
            rows = read_all_health(tx)
            recent = read_health_tallies(tx, now, rules.window_us)
            ever = by_queue(read_totals(tx, None))
            counts = {row.name: (row.ready, row.running) for row in all_queues(tx, cap)}
            copy = HealthRow(HealthState(False, True, IS_COPY), None) if is_copy(tx) else None

        def of_queue(name: str) -> QueueHealthRow:
            health = rows.get(f"{QUEUE}{name}", _NEVER_UNHEALTHY)
            runs = recent.get(name, HealthTally())
            return QueueHealthRow(name, health, *counts.get(name, (0, 0)), runs, ever.get(name, RunCounters()))

        names = sorted({*counts, *ever, *(name.removeprefix(QUEUE) for name in rows if name.startswith(QUEUE))})
        queues = tuple(map(of_queue, names))
        # A lock that is not critical yet still explains why no worker has evaluated health.
        is_unseen = looked_at is None or now - looked_at > UNSEEN_US
        locks = {
            row.id: HealthRow(HealthState(False, True, f"worker {row.worker} {LOCKED_OUT}"), row.renewed_at)
            for row in sessions
            if row.waits_for_lock
            and not row.sends_only
            and (is_unseen or is_overdue(row.renewed_at, row.lease_us, now))
        }
        workers = tuple(_worker_health(row, rows, locks.get(row.id)) for row in sessions if row.live)
        unheard = sum(row.ended_at is None for row in sessions)
        obstacle = copy or next(iter(locks.values()), None)
        return HealthReport(now, looked_at, rows.get(ALL, _NEVER_UNHEALTHY), queues, workers, unheard, obstacle)


def _worker_health(row: SessionRow, rows: Mapping[str, HealthRow], lock: HealthRow | None) -> WorkerHealthRow:
    health = lock or rows.get(f"{WORKER}{row.worker}", _NEVER_UNHEALTHY)
    return WorkerHealthRow(row.worker, health, row.held, row.slots, HealthTally(row.done, row.failed))


def _summarize_problems(subjects: list[str]) -> str:
    """Return a summary of the unhealthy queues and workers, for example "2 queues and 1 worker have problems"."""
    queues = sum(subject.startswith(QUEUE) for subject in subjects)
    counts = (("queue", queues), ("worker", len(subjects) - queues))
    named = " and ".join(f"{count} {noun}{'s' * (count > 1)}" for noun, count in counts if count)
    return f"{named} {'has a problem' if len(subjects) == 1 else 'have problems'}" if subjects else ""


def _record_check_gap(tx: Tx, check: OutageCheck) -> None:
    """If no worker was able to run a health check for a long time, record the system as unhealthy for that period."""
    if check.last_checked_at is None or check.now - check.last_checked_at <= UNSEEN_US:
        return
    reasons = [
        outage.because
        for outages in outages_by_queue(tx, check.last_checked_at).values()
        for outage in outages
        if outage.is_downtime
    ]
    because = reasons[0] if reasons else NO_WORKER
    tx.run("health_change_add", subject=ALL, at=check.last_checked_at + UNSEEN_US, healthy=0, because=because)
    tx.run("health_put", subject=ALL, healthy=0, failing=1, because=because)


def _queue_states(
    rules: Rules, before: Mapping[str, HealthRow], recent: Mapping[str, HealthTally], pauses: Mapping[str, HealthPause]
) -> Iterator[tuple[str, HealthState]]:
    """Yield the new health of each queue that has recent failures, is paused, or was unhealthy before."""
    previous = {name.removeprefix(QUEUE): row.standing for name, row in before.items() if name.startswith(QUEUE)}
    for name in sorted({*(name for name, tally in recent.items() if tally.errors), *pauses, *previous}):
        tally = recent.get(name, HealthTally())
        yield name, evaluate_health(rules, previous.get(name, HEALTHY), tally, pauses.get(name))


def _drop_gone_workers(tx: Tx, before: Mapping[str, HealthRow], evaluated: Mapping[str, HealthState]) -> set[str]:
    """Delete the health rows of workers that no longer run, and return the keys of those rows (`worker:NAME`)."""
    live = {f"{WORKER}{worker}" for worker, _ in tx.all("workers_live")}
    gone = {
        subject for subject in before if subject.startswith(WORKER) and subject not in live and subject not in evaluated
    }
    for subject in sorted(gone):
        tx.run("health_drop", subject=subject)
    return gone


def _write_health(
    tx: Tx, subject: str, before: HealthRow | None, state: HealthState, now: int, *, always: bool = False
) -> HealthChange | None:
    """Save a subject's new health if it differs from `before`. Return any switch between healthy and unhealthy.

    A missing row means healthy, so no row is created for a healthy state unless `always` is set.
    """
    previous = HEALTHY if before is None else before.standing
    if state == previous and not (before is None and always):
        return None
    because = storable(state.because)
    tx.run("health_put", subject=subject, healthy=int(state.healthy), failing=int(state.failing), because=because)
    has_switched = state.healthy is not previous.healthy
    if has_switched or before is None:
        tx.run("health_change_add", subject=subject, at=now, healthy=int(state.healthy), because=because)
    return HealthChange(subject, now, state.healthy, because) if has_switched else None


def read_all_health(tx: Tx) -> dict[str, HealthRow]:
    return {subject: _health_row(*row) for subject, *row in tx.all("health_all")}


def _health_row(healthy: int, failing: int, because: str, since_at: int) -> HealthRow:
    return HealthRow(HealthState(bool(healthy), bool(failing), because), since_at)


# ── Retired queues ──


RETIRED_AFTER_US = 100 * DAY
"""How long a queue must be unused. A queue that is needed once a quarter stays."""
_CHECK = "retired queues"


def forget_retired_queues(keep_finished_us: int, tx: Tx, selection: Selection) -> int:
    """Forget the retired queues, and return their number. One worker does this for all, once an hour.

    A queue stays for as long as its finished jobs are kept.
    """
    if any(0 <= now_in(tx) - at < HOUR for (at,) in tx.all("done_at", what=_CHECK)):
        return 0
    if not tx.run("done_claim", what=_CHECK, every_us=HOUR):
        return 0
    disused = {queue for (queue,) in tx.all("queues_disused", older_us=max(RETIRED_AFTER_US, keep_finished_us))}
    if disused:
        disused -= _configured_queues(tx)
    if disused:  # Read all unfinished jobs only now, when a queue is about to be forgotten.
        disused -= {queue for (queue,) in tx.all("queues_with_jobs")}
    retired = selection.take(sorted(disused), "queue")
    for statement in ("stats_forget_queue", "watch_end", "outages_forget"):
        tx.many(statement, [{"queue": queue} for queue in retired])
    tx.many("health_drop", [{"subject": f"{QUEUE}{queue}"} for queue in retired])
    return len(retired)


def _configured_queues(tx: Tx) -> set[str]:
    """Return the queues that have a limit, a pause or a schedule, or that a worker names."""
    return {
        *(row.name for row in all_queues(tx, cap=0)),
        *(json.loads(definition).get("queue", "default") for _, _, definition, *_ in tx.all("schedule_rows", kind="")),
        *(queue for _, queues, *_ in tx.all("outage_workers") for queue in json.loads(queues)),
    }
