"""Detect jobs that are stuck for a reason other than their queue.

Such a job may be a flow that cannot continue, may wait for another job or for a limit, or may have failed permanently.
"""

from __future__ import annotations

from shlex import quote
from urllib.parse import urlencode

from relet.formats.duration import format_us
from relet.formats.ids import id_text
from relet.operations.problems.kinds import Kind, Problem, Problems, page_of
from relet.operations.problems.snapshot import Snapshot
from relet.records.formatting import plural
from relet.rules.limits.keyed_limits import FOREVER
from relet.rules.monitoring.severity import Severity
from relet.rules.schedules.schedule import Mode
from relet.runtime.clock import DAY, HOUR, MINUTE
from relet.store.port.problems import MAX_STUCK_JOBS, StuckJobs, StuckReason

LONG_RUN_US = HOUR
USUAL_DEPLOY_US = 5 * MINUTE
OLD_DEAD_US = 7 * DAY
MAX_BLOCKED_LINES = 20
MAX_LONG_RUNS = 100


def stuck_flows(snapshot: Snapshot) -> Problems:
    """Report stuck flows (durable workflows).

    A flow is stuck in these cases:

    - The job that undoes its steps has failed.
    - It has failed permanently, and its undo has not been started.
    - It has waited for an event for over a week, without a timeout.
    """
    stuck = snapshot.facts.stuck
    for group in stuck[StuckReason.FAILED_UNDO]:
        what = f"the undo of {_count(group, 'flow')} of {group.name} has failed, so some steps are still in effect"
        yield _stuck(Kind.UNDO_FAILED, "critical", group, what, "relet dead show {id}")
    for group in stuck[StuckReason.HELD_FLOW]:
        what = f"{_count(group, 'dead flow')} neither finished nor undone ({group.name})"
        yield _stuck(
            Kind.FLOW_HELD, "warning", group, what, "undo it, or fix the error and continue it: relet dead retry {id}"
        )
    for group in stuck[StuckReason.EVENT_WAIT]:
        what = (
            f"no event has come for {_count(group, 'flow')} of {group.name} in over a week of waiting without a timeout"
        )
        yield _stuck(Kind.FLOW_WAITING, "info", group, what, "relet why {id}")


def dead_dependencies(snapshot: Snapshot) -> Problems:
    """Report jobs that depend on a permanently failed job, and so cannot run until an operator retries that job."""
    for group in snapshot.facts.stuck[StuckReason.DEAD_PARENT]:
        what = f"{_count(group, 'job')} of {group.name} cannot start, because a dependency has failed permanently"
        yield _stuck(Kind.DEPENDENCY_DEAD, "warning", group, what, "relet why {id}")


def waits_for_newer_code(snapshot: Snapshot) -> Problems:
    """Report jobs that wait for a worker with newer code, as a warning if that takes longer than a usual deploy."""
    for group in snapshot.facts.code_waits:
        severity = "warning" if snapshot.now - group.since_at > USUAL_DEPLOY_US else "info"
        what = f"{_count(group, 'job')} of {group.name} waiting for a worker with newer code, for up to an hour"
        advice = "finish the deploy, or see what the workers do not know: relet why {id}"
        yield _stuck(Kind.NEWER_CODE_NEEDED, severity, group, what, advice)


def _count(group: StuckJobs, noun: str) -> str:
    return f"{'at least ' if group.jobs >= MAX_STUCK_JOBS else ''}{plural(group.jobs, noun)}"


def _stuck(kind: Kind, severity: Severity, group: StuckJobs, what: str, advice: str) -> Problem:
    """Build the problem report for a group of stuck jobs.

    The report links to the oldest job of the group. That job's id also replaces `{id}` in `advice`.
    """
    job_id = id_text(group.oldest_id)
    return Problem(kind, group.name, severity, what, advice.format(id=job_id), group.since_at, f"/jobs/{job_id}")


def blocked_lines(snapshot: Snapshot) -> Problems:
    """Report jobs that must run in order and are stuck behind a job that has failed permanently."""
    if lines := snapshot.store.insights.lines(limit=MAX_BLOCKED_LINES, blocked=True):
        count = f"{'at least ' if len(lines) == MAX_BLOCKED_LINES else ''}{plural(len(lines), 'line')}"
        waiting = snapshot.jobs_wait(sum(line.waiting for line in lines))
        what = f"dead jobs block {count}, such as {lines[0].key} ({waiting})"
        since_at = min(line.head.ended_at or snapshot.now for line in lines)
        yield Problem(Kind.LINES_BLOCKED, "", "warning", what, "relet lines ls --blocked", since_at, "/lines")


def blocking_limits(snapshot: Snapshot) -> Problems:
    """Report jobs that are blocked by an undeclared or paused rate or concurrency limit.

    The pause may apply to the whole limit, or only to one key, such as a customer id.
    """
    stuck = snapshot.facts.stuck
    for group in (*stuck[StuckReason.UNDECLARED_LIMIT], *stuck[StuckReason.PAUSED_LIMIT]):
        name = group.name
        if (limit := snapshot.store.insights.limit(name)) is None:
            continue
        waiting = snapshot.jobs_wait(limit.waiting)
        page = page_of("limits", name)
        if not limit.origin:
            what = f"{waiting} for limit {name}, which has not been declared"
            advice = f"start a worker of the app that declares it; or relet limits set {quote(name)} …"
            yield Problem(
                Kind.LIMIT_UNDECLARED, name, "critical", what, advice, group.since_at, page, (Kind.NO_WORKER,)
            )
        elif (limit.paused_until or 0) >= FOREVER:
            what = f"limit {name} is paused by {limit.changed_by}, with no end time, and {waiting} for it"
            advice = f"relet limits resume {quote(name)}"
            yield Problem(Kind.LIMIT_PAUSED, name, "warning", what, advice, group.since_at, page)
        else:
            what = f"limit {name} is paused for {_count(group, 'key')} with waiting jobs"
            yield _stuck(Kind.LIMIT_PAUSED, "warning", group, what, "relet why {id}")


def held_customers(snapshot: Snapshot) -> Problems:
    """Report customers that are paused or throttled, so that they are not forgotten."""
    for hold in snapshot.store.insights.holds():
        customer = f"{hold.field} {hold.value}" if snapshot.names_customers else "a customer"
        what = f"{customer} is {f'throttled to {hold.rate}' if hold.rate else 'paused'} by {hold.created_by}"
        page = f"/customers?{urlencode({'field': hold.field})}"
        fix = ("customers.resume", {"field": hold.field, "value": hold.value}) if snapshot.names_customers else None
        yield Problem(
            Kind.CUSTOMER_HELD, hold.name, "info", what, "relet customers holds", hold.created_at, page, fix=fix
        )


def long_runs(snapshot: Snapshot) -> Problems:
    """Report jobs that have been running for over an hour, unless their task is meant to loop forever."""
    if not any(worker.held for worker in snapshot.workers):
        return
    continuous = {row.definition.task for row in snapshot.facts.schedules if row.definition.mode is Mode.CONTINUOUS}
    claim_times: dict[str, list[int]] = {}
    for lease in snapshot.store.insights.leases(MAX_LONG_RUNS + len(continuous)):
        if not lease.expired and snapshot.now - lease.claimed_at > LONG_RUN_US and lease.task not in continuous:
            claim_times.setdefault(lease.task, []).append(lease.claimed_at)
    for task, times in claim_times.items():
        what = f"task {task} has {plural(len(times), 'job')} running for more than {format_us(LONG_RUN_US)}"
        advice = f"give the task a timeout, and see: relet jobs ls --stuck {format_us(LONG_RUN_US)}"
        yield Problem(Kind.LONG_RUN, task, "warning", what, advice, min(times), "/workers")


def dead_letters(snapshot: Snapshot) -> Problems:
    """Report unresolved dead letters, as a warning if the oldest is more than a week old."""
    oldest_at = snapshot.facts.oldest_dead_at
    if oldest_at is not None and (count := sum(queue.dead for queue in snapshot.queues)):
        severity = "warning" if snapshot.now - oldest_at > OLD_DEAD_US else "info"
        what = f"{snapshot.count(count, 'dead letter')} to review"
        yield Problem(Kind.DEAD_LETTERS, "", severity, what, "relet dead ls", oldest_at, "/dead")
