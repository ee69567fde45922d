"""Convert the detected problems to results of `relet doctor`, and add an "ok" result for each check that found none."""

from __future__ import annotations

from relet.formats.duration import format_us
from relet.formats.suggest import nearest
from relet.operations.doctor.findings import DoctorInput, Findings, note, ok, warning
from relet.operations.problems.find import describe_problem, find_problems
from relet.operations.problems.kinds import Kind
from relet.operations.problems.snapshot import Snapshot
from relet.records.formatting import plural, to_epoch_us
from relet.records.status import Finding

_LEVELS = {"critical": "bad", "warning": "warning", "info": "note"}
_KINDS_BY_CHECK = {
    "node": (Kind.NODE_UNAVAILABLE,),
    "nodes": (Kind.CLUSTER_DEGRADED,),
    "workers": (Kind.NO_WORKER, Kind.WORKER_HUNG, Kind.WORKER_FAILING),
    "leases": (Kind.WORKER_LOST,),
    "seats": (Kind.SEAT_AT_RISK,),
    "queues": (
        Kind.QUEUE_UNSERVED,
        Kind.QUEUE_PAUSED,
        Kind.QUEUE_CLOSED,
        Kind.QUEUE_FAILING,
        Kind.KEY_MISSING,
        Kind.NO_CAPABLE_WORKER,
        Kind.BACKLOG,
    ),
    "breakers": (Kind.BREAKER_OPEN,),
    "stuck jobs": (
        Kind.LONG_RUN,
        Kind.DEPENDENCY_DEAD,
        Kind.JOBS_BLOCKED,
        Kind.TRANSACTION_LEFT_OPEN,
        Kind.DATABASE_UNAVAILABLE,
    ),
    "flows": (Kind.UNDO_FAILED, Kind.FLOW_HELD, Kind.FLOW_WAITING),
    "schedules": (Kind.SCHEDULE_FAILING, Kind.SCHEDULE_OVERDUE, Kind.SCHEDULE_UNRUNNABLE),
    "limits": (Kind.LIMIT_UNDECLARED, Kind.LIMIT_PAUSED),
    "lines": (Kind.LINES_BLOCKED,),
    "inbox": (Kind.INBOX_STALLED,),
    "outbox": (Kind.OUTBOX_STALLED,),
    "webhooks": (Kind.WEBHOOKS_UNSENT, Kind.WEBHOOK_FAILING),
}
"""Maps the name of each `relet doctor` check to the kinds of problems that it reports.

A kind of problem that is not listed here is reported as a separate check.
"""


def check_problems(context: DoctorInput) -> Findings:
    """Yield the `relet doctor` checks that passed, and then every problem, the most serious first."""
    problems = find_problems(context.snapshot)
    troubled = {_check_of(one.kind) for problem in problems for one in (problem, *problem.effects)}
    yield from (finding for finding in _passing_findings(context.snapshot) if finding.check not in troubled)
    for problem in problems:
        info = describe_problem(problem)
        found = "; ".join((info.what, *info.effects))
        level = "note" if problem.advisory and info.severity == "warning" else _LEVELS[info.severity]
        yield Finding(_check_of(problem.kind), level, found, info.next, info.key, info.since)


def _check_of(kind: Kind) -> str:
    return next((check for check, kinds in _KINDS_BY_CHECK.items() if kind in kinds), kind.replace("_", " "))


def _passing_findings(snapshot: Snapshot) -> Findings:
    """Yield the "all is well" result of each `relet doctor` check, such as "workers".

    The caller drops the results of the checks that have found a problem.
    """
    if workers := snapshot.claiming:
        yield ok(
            "workers", f"{plural(len(workers), 'worker')} with {plural(sum(one.slots for one in workers), 'slot')}"
        )
    else:
        yield note("workers", "no worker is running", snapshot.advice.remedy())
    for seat, holder in sorted({(worker.seat, worker.seat_holder) for worker in snapshot.workers if worker.seat}):
        spares = [worker.name for worker in snapshot.workers if worker.seat == seat and worker.state == "standby"]
        yield ok("seats", f"{holder} has the seat {seat}; {', '.join(spares)} would take over")
    waits = [snapshot.now - to_epoch_us(queue.oldest_ready_at) for queue in snapshot.queues if queue.oldest_ready_at]
    yield ok(
        "queues", f"the oldest ready job has waited for {format_us(max(0, *waits))}" if waits else "no job is waiting"
    )
    yield ok("breakers", "none is open")
    yield ok("stuck jobs", "none")
    yield ok("dead letters", "none open")
    if workers and snapshot.facts.schedules:
        count = plural(len(snapshot.facts.schedules), "routine or schedule", "routines and schedules")
        yield ok("schedules", f"{count}: on time, and with workers that can run them")
    if workers and (active := sum(row.active for row in snapshot.store.insights.webhooks())):
        yield ok("webhooks", f"{plural(active, 'webhook')}: the latest messages were delivered")


def check_queue_limit_names(context: DoctorInput) -> Findings:
    """Detect a mistyped queue name in a limit: the limited queue is unused, but a queue with a similar name is in use."""
    queues = context.snapshot.queues
    named = {name for worker in context.snapshot.workers for name in worker.queues} - {"*"}
    used = {queue.name for queue in queues if queue.ready or queue.running or queue.scheduled or queue.dead} | named
    for queue in queues:
        if queue.limit and queue.name not in used and (similar := nearest(queue.name, used)):
            message = f"queue {queue.name} is limited by {queue.limited_by}, and no job is in it; {similar} has jobs or workers"
            yield warning("limits", message, f"if {similar} was meant: relet queues limit {similar} …")
