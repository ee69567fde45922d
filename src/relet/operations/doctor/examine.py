"""Run all checks of `relet doctor`, in the order in which they are reported."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from relet.formats.duration import format_us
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
from relet.operations.doctor.exposure import check_outbox_exposure, check_store_exposure
from relet.operations.doctor.findings import CELERY_ADVICE_CHECK, DoctorInput, Findings, ok
from relet.operations.doctor.flows import check_flows
from relet.operations.doctor.host import check_disk, check_python, check_sqlite_library
from relet.operations.doctor.problems import check_problems, check_queue_limit_names
from relet.operations.doctor.retention import check_retention
from relet.operations.problems.snapshot import Snapshot, read_snapshot
from relet.records.queues import CAP
from relet.records.status import Checkup, Finding
from relet.runtime.clock import Clock
from relet.settings import Settings
from relet.store.port.store import Store
from relet.store.schema import SchemaState

CHECKS: tuple[Callable[[DoctorInput], Findings], ...] = (
    check_engine,
    check_postgres,
    check_store_exposure,
    check_outbox_exposure,
    check_alembic,
    check_clock,
    check_nodes,
    check_queue_limit_names,
    check_retention,
    check_flows,
    check_problems,
)


def check_host(settings: Settings, clock: Clock) -> Findings:
    """Run the checks of this host, which work even if the store is unreachable."""
    yield from check_python()
    yield from check_sqlite_library(settings)
    yield from check_disk(settings, clock)


def check_store(store: Store, settings: Settings, clock: Clock, snapshot: Snapshot | None = None) -> Findings:
    """Run the checks of the store and its contents.

    If you have just read a `snapshot` of the store, pass it to avoid repeating its queries.
    """
    context = read_doctor_input(store, settings, clock, snapshot)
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
    """Combine the results of all checks into a report. It counts as healthy unless a result has the level "bad"."""
    healthy = all(finding.level != "bad" for finding in findings)
    return Checkup(findings=list(findings), url=settings.shown_url, healthy=healthy)


def has_fixable_warning(findings: Sequence[Finding]) -> bool:
    """Return whether there is a warning that should make `relet doctor --strict` fail.

    The warnings about Alembic and about the use of Celery do not count, because they may still appear after the user
    has followed their advice.
    """
    tolerated = (ALEMBIC_CHECK, CELERY_ADVICE_CHECK)
    return any(finding.level == "warning" and finding.check not in tolerated for finding in findings)


def read_doctor_input(store: Store, settings: Settings, clock: Clock, snapshot: Snapshot | None = None) -> DoctorInput:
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
        snapshot=snapshot or read_snapshot(store, settings.url, schedules=CAP, alert_after_us=settings.alert_after_us),
    )
