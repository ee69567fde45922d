"""Check that schedules, including routines (schedules declared in code), create their jobs on time, and that a worker
can run those jobs.
"""

from __future__ import annotations

from collections.abc import Sequence

from relet.errors import UsageError
from relet.job.duration import format_us
from relet.job.run_conditions import LiveWorker
from relet.job.why.schedule import capable_workers, explain_no_capable_worker
from relet.operations.doctor.findings import DoctorInput, Findings, bad, note, ok, warning
from relet.records.formatting import plural
from relet.records.status import Finding
from relet.records.workers import WorkerInfo
from relet.runtime.clock import SECOND
from relet.store.port.rows import ScheduleRow

OVERDUE_US = 60 * SECOND
"""Every worker checks for due schedules each second, so a schedule that is overdue by this much is not being checked at
all.
"""
MAX_FINDINGS_PER_KIND = 10
"""The maximum number of findings of one kind. Further findings are only counted."""


def check_schedules(context: DoctorInput) -> Findings:
    """Check that each schedule creates its jobs on time, has a worker that can run them, and was not disabled by
    repeated failures.
    """
    rows = context.insights.schedules()
    workers = [_live_worker(worker) for worker in context.workers if worker.state == "live"]
    active = [row for row in rows if row.disabled_at is None and row.paused_at is None]
    if active and not workers:
        yield note("schedules", f"{_count(active)} cannot fire: no worker is running", "relet worker")
    findings = [
        *_limit_findings(
            [_disabled_finding(row) for row in rows if row.disabled_by == "relet"], "disabled by failures"
        ),
        *_limit_findings(
            [_unreadable_finding(row) for row in active if row.unreadable], "from a newer version of Relet"
        ),
        *_limit_findings(_time_rule_findings(active), "impossible to calculate on this host"),
        *(_check_against_workers(active, workers, context.now) if workers else ()),
    ]
    yield from findings
    if workers and rows and not findings:
        yield ok("schedules", f"{_count(rows)}: on time, and with workers that can run them")


def _count(rows: Sequence[ScheduleRow]) -> str:
    return plural(len(rows), "routine or schedule", "routines and schedules")


def _check_against_workers(active: Sequence[ScheduleRow], workers: Sequence[LiveWorker], now: int) -> Findings:
    yield from _limit_findings(
        [_overdue_finding(row, now) for row in active if now - (row.due_at or now) > OVERDUE_US], "overdue"
    )
    without_worker = [row for row in active if not row.unreadable and not capable_workers(row.definition, workers)]
    yield from _limit_findings(
        [_no_worker_finding(row, workers) for row in without_worker], "without a worker that can run them"
    )


def _limit_findings(findings: Sequence[Finding], kind: str) -> Findings:
    yield from findings[:MAX_FINDINGS_PER_KIND]
    if len(findings) > MAX_FINDINGS_PER_KIND:
        yield note(
            "schedules",
            f"{len(findings) - MAX_FINDINGS_PER_KIND} more are {kind}",
            "relet routines ls; relet schedules ls",
        )


def _title(row: ScheduleRow) -> str:
    return f"{row.definition.kind} {row.definition.name}"


def _command(row: ScheduleRow, subcommand: str) -> str:
    return f"relet {row.definition.kind}s {subcommand} {row.definition.name}"


def _disabled_finding(row: ScheduleRow) -> Finding:
    error = f" ({row.error.strip().partition(chr(10))[0]})" if row.error else ""
    return warning(
        "schedules",
        f"{_title(row)} is disabled: {row.disable_reason}{error}",
        f"fix it; then {'wait for its next trial run, or ' if row.recovers else ''}{_command(row, 'enable')}",
    )


def _unreadable_finding(row: ScheduleRow) -> Finding:
    return warning(
        "schedules", f"{_title(row)} was written by a newer version of Relet", "install that version on all hosts"
    )


def _time_rule_findings(rows: Sequence[ScheduleRow]) -> list[Finding]:
    findings: list[Finding] = []
    for row in rows:
        try:
            if row.definition.rule is not None:
                row.definition.rule.next_after(0)
        except UsageError as error:
            message = f"the due times of {_title(row)} cannot be calculated on this host: {error}"
            findings.append(
                warning("schedules", message, "install time zone data (tzdata) on the hosts of your workers")
            )
    return findings


def _overdue_finding(row: ScheduleRow, now: int) -> Finding:
    late = format_us(now - (row.due_at or now))
    return bad(
        "schedules", f"{_title(row)} was due {late} ago, and no worker has fired it", f"relet why {row.definition.name}"
    )


def _no_worker_finding(row: ScheduleRow, workers: Sequence[LiveWorker]) -> Finding:
    message = f"{_title(row)}: {explain_no_capable_worker(row.definition, workers)}"
    return bad("schedules", message, f"relet worker -q {row.definition.queue}; or {_command(row, 'disable')}")


def _live_worker(worker: WorkerInfo) -> LiveWorker:
    sets = (frozenset(worker.queues), frozenset(worker.tasks), frozenset(worker.offers))
    return LiveWorker(worker.name, *sets, slots=worker.slots, held=worker.held)
