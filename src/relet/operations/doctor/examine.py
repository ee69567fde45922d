"""Run all checks of `relet doctor`, in the order in which they are reported."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from relet.job.duration import format_us
from relet.operations.doctor.checklists import CHECKLISTS
from relet.operations.doctor.engine import (
    ALEMBIC_CHECK,
    check_alembic,
    check_clock,
    check_engine,
    check_nodes,
    check_postgres,
    schema_finding,
)
from relet.operations.doctor.findings import DoctorInput, Findings, ok
from relet.operations.doctor.flows import check_flows
from relet.operations.doctor.host import check_disk, check_python, check_sqlite_library
from relet.operations.doctor.inbox import check_inbox
from relet.operations.doctor.jobs import (
    check_breakers,
    check_dead,
    check_limits,
    check_lines,
    check_queues,
    check_stuck,
    check_workers,
)
from relet.operations.doctor.schedules import check_schedules
from relet.operations.doctor.webhooks import check_webhooks
from relet.records.queues import CAP, QueueInfo
from relet.records.status import Checkup, Finding
from relet.records.workers import WorkerInfo
from relet.runtime.clock import Clock
from relet.settings import Settings
from relet.store.port.store import Store
from relet.store.schema import SchemaState

CHECKS: tuple[Callable[[DoctorInput], Findings], ...] = (
    check_engine,
    check_postgres,
    check_alembic,
    check_clock,
    check_nodes,
    check_workers,
    check_queues,
    check_breakers,
    check_stuck,
    check_dead,
    check_flows,
    check_schedules,
    check_limits,
    check_lines,
    check_inbox,
    check_webhooks,
)


def check_host(settings: Settings, clock: Clock) -> Findings:
    """Run the checks of this host, which work even if the store is unreachable."""
    yield from check_python()
    yield from check_sqlite_library(settings)
    yield from check_disk(settings, clock)


def check_store(
    store: Store, settings: Settings, clock: Clock, queues: list[QueueInfo] | None = None, cap: int = CAP
) -> Findings:
    """Run the checks of the store and its contents.

    Jobs are counted up to `cap`. To save a query, pass `queues` if you have just read them with the same `cap`.
    """
    context = read_doctor_input(store, settings, clock, queues, cap)
    yield ok("store", f"{store.url} answers within {format_us(context.round_trip_us)}")
    yield schema_finding(context.schema)  # Another process may have migrated the schema since this one started.
    for check in CHECKS:
        yield from check(context)


def run_checklist(name: str, store: Store, settings: Settings, clock: Clock) -> Findings:
    """Run the periodic checklist with this name: `daily`, `weekly` or `monthly`."""
    context = read_doctor_input(store, settings, clock)
    for item in CHECKLISTS[name]:
        yield from item(context)


def summarize_findings(findings: Sequence[Finding], settings: Settings) -> Checkup:
    """Combine findings into a report, which is healthy unless a finding is "bad"."""
    healthy = all(finding.level != "bad" for finding in findings)
    return Checkup(findings=list(findings), url=settings.shown_url, healthy=healthy)


def has_fixable_warning(findings: Sequence[Finding]) -> bool:
    """Return whether there is a warning that should make `relet doctor --strict` fail.

    The warning about Alembic does not count, because it still appears after the user has followed its advice.
    """
    return any(finding.level == "warning" and finding.check != ALEMBIC_CHECK for finding in findings)


def read_doctor_input(
    store: Store, settings: Settings, clock: Clock, queues: list[QueueInfo] | None = None, cap: int = CAP
) -> DoctorInput:
    """Read the data that the checks share from the store."""
    sent = clock.now()
    began = clock.steady()
    now = store.now()
    slack = clock.steady() - began
    insights = store.insights
    return DoctorInput(
        settings=settings,
        store=store,
        health=insights.health(),
        schema=SchemaState.of(store.url, *insights.schema()),
        now=now,
        skew_us=now - (sent + slack // 2),
        round_trip_us=slack,
        queues=[QueueInfo.of(row) for row in insights.queues(cap)] if queues is None else queues,
        workers=[WorkerInfo.of(row) for row in insights.sessions()],
        cap=cap,
    )
