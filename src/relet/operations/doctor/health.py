"""How healthy queues and workers are, and for how much of the time queues were served."""

from __future__ import annotations

from datetime import datetime

from relet.job.figures import Came
from relet.job.health import Rules
from relet.job.moment import from_at_or_none
from relet.operations.doctor.uptime import uptimes
from relet.records.health import Health, QueueHealth, WorkerHealth
from relet.store.port.metrics import HealthRow
from relet.store.port.store import Store


def health_of(store: Store, rules: Rules, cap: int = 100_000) -> Health:
    """How healthy everything in this store is. Jobs are counted up to `cap`."""
    report = store.insights.health_report(rules, cap)
    verdict, together = report.verdict, uptimes(store).together
    return Health(
        verdict.healthy,
        verdict.because,
        from_at_or_none(report.since_at),
        from_at_or_none(report.looked_at),
        together and together.day.part,
        together and together.month.part,
        tuple(
            QueueHealth(
                one.name,
                *_standing(one.health),
                one.ready,
                one.running,
                *one.recent,
                one.recent.failure_rate,
                one.ever.of(Came.SUCCEEDED),
                one.ever.errors,
                one.ever.of(Came.DEAD),
            )
            for one in report.queues
        ),
        tuple(
            WorkerHealth(one.name, *_standing(one.health), one.running, one.slots, *one.ever) for one in report.workers
        ),
        together and together.day.since,
    )


def _standing(row: HealthRow) -> tuple[bool, str, datetime | None]:
    return row.standing.healthy, row.standing.because, from_at_or_none(row.since_at)
