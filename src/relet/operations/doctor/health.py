"""Calculate the health of queues and workers, and the uptime of queues."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import datetime
from itertools import chain

from relet.formats.moment import from_at, from_at_or_none
from relet.records.health import Health, QueueHealth, QueueUptime, Span, Spans, Uptimes, WorkerHealth
from relet.rules.monitoring.health import Rules
from relet.rules.monitoring.run_stats import RunResult
from relet.rules.monitoring.uptime import OBJECTIVE, Outage, display_reason, uptime_of
from relet.runtime.clock import DAY
from relet.store.port.metrics import HealthRow, WatchedQueue
from relet.store.port.store import Store


def health_of(store: Store, rules: Rules, cap: int = 100_000) -> Health:
    """Return the health of all queues and workers in the store. `cap` is the number at which job counts stop."""
    report = store.insights.health_report(rules, cap)
    verdict = report.verdict
    together = uptimes(store).together
    return Health(
        verdict.healthy,
        verdict.because,
        from_at_or_none(report.since_at),
        from_at_or_none(report.looked_at),
        together and together.day.part,
        together and together.month.part,
        tuple(
            QueueHealth(
                entry.name,
                *_health_fields(entry.health),
                entry.ready,
                entry.running,
                *entry.recent,
                entry.recent.failure_rate,
                entry.ever.of(RunResult.SUCCEEDED),
                entry.ever.errors,
                entry.ever.of(RunResult.DEAD),
            )
            for entry in report.queues
        ),
        tuple(
            WorkerHealth(entry.name, *_health_fields(entry.health), entry.running, entry.slots, *entry.ever)
            for entry in report.workers
        ),
        together and together.day.since,
    )


def _health_fields(row: HealthRow) -> tuple[bool, str, datetime | None]:
    return row.standing.healthy, row.standing.because, from_at_or_none(row.since_at)


def uptimes(store: Store, objective: float = OBJECTIVE) -> Uptimes:
    """Return the uptime of each queue and of all queues together.

    `objective` is the target in percent. Raises UsageError if it is not a valid percentage.
    """
    now, queues = store.insights.watched_queues(store.now() - 30 * DAY)
    outages = chain.from_iterable(queue.outages for queue in queues)
    since_at = min((queue.since_at for queue in queues), default=None)
    together = None if since_at is None else Spans(*_spans(tuple(outages), since_at, now, objective))
    return Uptimes(together, [_queue_uptime(queue, now, objective) for queue in queues], objective)


def _spans(outages: Sequence[Outage], since_at: int, now: int, objective: float) -> Iterable[Span]:
    return (Span.of(uptime_of(outages, since_at, now, days * DAY, objective)) for days in (1, 7, 30))


def _queue_uptime(queue: WatchedQueue, now: int, objective: float) -> QueueUptime:
    relevant = [outage for outage in queue.outages if outage.is_downtime or outage.ended_at is None]
    last = relevant[-1] if relevant else None
    served = last is None or last.ended_at is not None
    return QueueUptime(
        queue.name,
        served,
        display_reason(last.because) if last else "",
        from_at(last.began_at) if last else None,
        *_spans(queue.outages, queue.since_at, now, objective),
        down=not served and last is not None and last.is_downtime,
    )
