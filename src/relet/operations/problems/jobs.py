"""Detect jobs that are stuck for a reason other than their queue.

Such a job may be a flow that cannot continue, or may wait for another job, for a limit or for newer code.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from shlex import quote
from urllib.parse import urlencode

from msgspec.structs import replace

from relet.formats.envelope import PREFIX
from relet.formats.ids import id_text
from relet.formats.textsafe import clip
from relet.job.requirements import version_in, version_need
from relet.operations.problems.kinds import Kind, Problem, Problems, page_of
from relet.operations.problems.snapshot import Snapshot
from relet.records.admin import HoldInfo
from relet.records.formatting import plural
from relet.records.record import compact, decode_object, decode_string_list, redact_data
from relet.rules.limits.limits import FOREVER
from relet.rules.monitoring.alerts import Severity
from relet.store.port.problems import MAX_STUCK_JOBS, StuckJobs, StuckReason

MAX_BLOCKED_LINES = 20
MAX_ARGUMENT_CHARS = 200


def stuck_flows(snapshot: Snapshot) -> Problems:
    """Report stuck flows (durable workflows).

    A flow is stuck in these cases:

    - The job that undoes its steps has failed.
    - It is held.
    - It has failed permanently, and its undo has not been started.
    - Its wait has run out, but stays open because the event came before the flow was enqueued, or may be lost.
    - It has waited for an event for over a week, without a timeout.
    """
    stuck = snapshot.facts.stuck
    for group in stuck[StuckReason.FAILED_UNDO]:
        what = f"the undo of {_count(group, 'flow')} of {group.name} has failed, so some steps are still in effect"
        what += _undone_flow(snapshot, group)
        yield _stuck(Kind.UNDO_FAILED, "critical", group, what, "relet dead show {id}")
    held = {group.name: group for group in stuck[StuckReason.HELD_FOR_CODE]}
    for group in held.values():
        what = f"{_count(group, 'flow')} of {group.name} held, before repeating, skipping or losing work"
        problem = _stuck(Kind.FLOW_HELD, "warning", group, what, "see what to change in the code: relet why {id}")
        yield replace(problem, alerted_with=snapshot.failures.key_of_job(group.oldest_id))
    for group in (group for group in stuck[StuckReason.HELD_FLOW] if group.name not in held):
        what = f"{_count(group, 'dead flow')} neither finished nor undone ({group.name})"
        advice = "undo it, or fix the error and continue it: relet dead retry {id}"
        if snapshot.store.insights.interrupted_jobs([group.oldest_id]):
            advice = "check its interrupted child job, which a retry would run again: relet why {id}"
        problem = _stuck(Kind.FLOW_HELD, "warning", group, what, advice)
        yield replace(problem, alerted_with=snapshot.failures.key_of_job(group.oldest_id))
    for group in stuck[StuckReason.EARLY_EVENT]:
        what = f"{_count(group, 'flow')} of {group.name} kept waiting, because the event came before the enqueue"
        problem = _stuck(Kind.FLOW_HELD, "warning", group, what, "emit it again, or skip the wait: relet why {id}")
        yield replace(problem, subject=f"{group.name} (early event)")
    for group in stuck[StuckReason.LOST_EVENT]:
        what = f"{_count(group, 'flow')} of {group.name} kept waiting, because a restore may have lost the event"
        problem = _stuck(Kind.FLOW_HELD, "warning", group, what, "emit it again, or skip the wait: relet why {id}")
        yield replace(problem, subject=f"{group.name} (restore)")
    for group in stuck[StuckReason.EVENT_WAIT]:
        what = (
            f"no event has come for {_count(group, 'flow')} of {group.name} in over a week of waiting without a timeout"
        )
        yield _stuck(Kind.FLOW_WAITING, "info", group, what, "relet why {id}")


def changed_steps(snapshot: Snapshot) -> Problems:
    """Report each step that has finished with other arguments than the code has now. That is often harmless."""
    for step in snapshot.facts.changed_steps:
        page = f"/jobs/{step.job_id}"
        yield Problem(
            Kind.FLOW_CHANGED,
            step.subject,
            "warning",
            step.what,
            step.advice,
            step.seen_at,
            page,
            quiet=True,
            advisory=True,
        )


def _undone_flow(snapshot: Snapshot, group: StuckJobs) -> str:
    """Name the flow of the group's oldest undo job by its arguments, or by its id if they are encrypted."""
    insights = snapshot.store.insights
    undo = insights.flow(group.oldest_id)
    flow = insights.job(undo.undoes) if undo and undo.undoes else None
    if flow is None:
        return ""
    name = id_text(flow.id) if flow.args.startswith(PREFIX) else compact(redact_data(decode_object(flow.args)))
    return f"{', the first' if group.jobs > 1 else ''} for {clip(name, MAX_ARGUMENT_CHARS)}"


def dead_dependencies(snapshot: Snapshot) -> Problems:
    """Report jobs that depend on a permanently failed job, and so cannot run until an operator retries that job."""
    for group in snapshot.facts.stuck[StuckReason.DEAD_PARENT]:
        what = f"{_count(group, 'job')} of {group.name} cannot start, because a dependency has failed permanently"
        problem = _stuck(Kind.DEPENDENCY_DEAD, "warning", group, what, "relet why {id}")
        yield replace(problem, alerted_with=_failure_of_parents(snapshot, group.oldest_id))


def _failure_of_parents(snapshot: Snapshot, job_id: bytes) -> str:
    """Return the key of the problem that reports a dead parent of this job, or a dead member of its parent batch."""
    insights = snapshot.store.insights
    for edge in insights.parents(job_id):
        dead = insights.members(edge.parent_id, "dead", limit=1) if edge.is_batch else [edge.parent_id]
        if dead and (key := snapshot.failures.key_of_job(dead[0])):
            return key
    return ""


def waits_for_newer_code(snapshot: Snapshot) -> Problems:
    """Report jobs that wait for a worker with newer code, which is normal for the first minutes of a deploy."""
    for group in snapshot.facts.code_waits:
        is_recent = snapshot.is_recent(group.since_at)
        what = f"{_count(group, 'job')} of {group.name} waiting for a worker with newer code, for up to an hour"
        advice = "finish the deploy, or see what the workers do not know: relet why {id}"
        problem = _stuck(Kind.NEWER_CODE_NEEDED, "info" if is_recent else "critical", group, what, advice)
        yield replace(problem, quiet=is_recent, causes=(Kind.NO_WORKER,))


def flows_newer_than_workers(snapshot: Snapshot) -> Problems:
    """Report waiting flows whose workers all have older code, as after a rollback.

    Such a flow does no harm until it wakes up. It is then reported as a ready job that no worker can run.
    """
    stranded: dict[str, Counter[int]] = defaultdict(Counter)
    for task, queue, needs, flows in snapshot.facts.versioned_flows:
        if (version := version_in(task, decode_string_list(needs))) == 1:
            continue
        workers = [worker for worker in snapshot.claiming if worker.can_run(task, queue, ())]
        if workers and not any(version_need(task, version) in worker.offers for worker in workers):
            stranded[task][version] += flows
    for task, by_version in stranded.items():
        version = max(by_version)
        since_at = max(
            (at for at, gone in snapshot.departures if version_need(task, version) in gone.offers), default=0
        )
        what = f"{plural(by_version.total(), 'waiting flow')} of {task} will not continue, because the workers have older code"
        advice = f"deploy version {version} or later of this flow; see: relet flows ls --task {quote(task)}"
        yield Problem(
            Kind.NEWER_CODE_NEEDED,
            f"{task}/version",
            "warning",
            what,
            advice,
            since_at or snapshot.now,
            f"/flows?{urlencode({'task': task})}",
            quiet=snapshot.is_recent(since_at),
        )


def _count(group: StuckJobs, noun: str) -> str:
    return f"{'at least ' if group.jobs >= MAX_STUCK_JOBS else ''}{plural(group.jobs, noun)}"


def _stuck(kind: Kind, severity: Severity, group: StuckJobs, what: str, advice: str) -> Problem:
    """Build the problem of a group of stuck jobs. It links to the oldest, whose id also replaces `{id}` in `advice`."""
    job_id = id_text(group.oldest_id)
    return Problem(kind, group.name, severity, what, advice.format(id=job_id), group.since_at, f"/jobs/{job_id}")


def blocked_lines(snapshot: Snapshot) -> Problems:
    """Report jobs that must run in order and are stuck behind a job that has failed permanently."""
    if lines := snapshot.store.insights.lines(limit=MAX_BLOCKED_LINES, blocked=True):
        count = f"{'at least ' if len(lines) == MAX_BLOCKED_LINES else ''}{plural(len(lines), 'line')}"
        waiting = snapshot.jobs_wait(sum(line.waiting for line in lines))
        what = f"dead jobs block {count}, such as {lines[0].key} ({waiting})"
        since_at = min(line.head.ended_at or snapshot.now for line in lines)
        problem = Problem(Kind.LINES_BLOCKED, "", "warning", what, "relet lines ls --blocked", since_at, "/lines")
        # The empty key sorts first, so a line whose dead job has no alert gives this problem one of its own.
        yield replace(problem, alerted_with=min(snapshot.failures.key_of_job(line.head.id) for line in lines))


def blocking_limits(snapshot: Snapshot) -> Problems:
    """Report jobs that are blocked by an undeclared or paused rate or concurrency limit.

    The pause may apply to the whole limit, or only to one key, such as a customer id. An operator's pause with an
    end is not a problem, and one with a reason is left to `forgotten_limits`.
    """
    stuck = snapshot.facts.stuck
    for group in (*stuck[StuckReason.UNDECLARED_LIMIT], *stuck[StuckReason.PAUSED_LIMIT]):
        name = group.name
        if (limit := snapshot.store.insights.limit(name)) is None:
            continue
        waiting = snapshot.jobs_wait(limit.waiting)
        page = page_of("limits", name)
        quiet = snapshot.is_recent(group.since_at)
        if not limit.origin:
            what = f"{waiting} for limit {name}, which has not been declared"
            advice = f"start a worker of the app that declares it; or relet limits set {quote(name)} …"
            yield Problem(
                Kind.LIMIT_UNDECLARED,
                name,
                "critical",
                what,
                advice,
                group.since_at,
                page,
                (Kind.NO_WORKER,),
                quiet=quiet,
            )
        elif (limit.paused_until or 0) >= FOREVER and not limit.pause_reason:
            what = f"limit {name} is paused by {limit.changed_by}, with no end time, and {waiting} for it"
            advice = f"relet limits resume {quote(name)}"
            yield Problem(Kind.LIMIT_PAUSED, name, "warning", what, advice, group.since_at, page, quiet=quiet)
        else:
            what = f"limit {name} is paused for {_count(group, 'key')} with waiting jobs"
            situation = snapshot.store.insights.why(group.oldest_id)
            if situation and situation.line and situation.line.budgets:
                what += f", because budget {situation.line.budgets[0]} is used up"
                quiet = False
            yield replace(_stuck(Kind.LIMIT_PAUSED, "warning", group, what, "relet why {id}"), quiet=quiet)


def forgotten_limits(snapshot: Snapshot) -> Problems:
    """Report the limits whose pause, or that of a key, has a reason but no end and has held jobs for long."""
    for group in snapshot.facts.stuck[StuckReason.EXPLAINED_PAUSE]:
        name = group.name
        if (limit := snapshot.store.insights.limit(name)) is None:
            continue
        what = f"limit {name} is paused for {_count(group, 'key')} with waiting jobs"
        advice = f"see the key and the reason: relet why {id_text(group.oldest_id)}"
        if (limit.paused_until or 0) >= FOREVER:
            what = f"limit {name} is paused by {limit.changed_by} ({snapshot.jobs_wait(limit.waiting)}): {limit.pause_reason}"
            advice = f"when that is over: relet limits resume {quote(name)}"
        pause = Problem(Kind.LIMIT_PAUSED, name, "info", what, advice, group.since_at, page_of("limits", name))
        if (problem := snapshot.warn_if_forgotten(pause, group.since_at)) is not pause:
            yield problem


def held_customers(snapshot: Snapshot) -> Problems:
    """Report customers that are paused or throttled, so that they are not forgotten.

    A pause without an end becomes a warning once it has held a job for some time, which is longer if it has a reason.
    """
    held_since = {group.name: group.since_at for group in snapshot.facts.stuck[StuckReason.PAUSED_CUSTOMER]}
    for hold in snapshot.store.insights.holds():
        field = HoldInfo.of(hold).field
        customer = f"{field} {hold.value}" if snapshot.names_customers else "a customer"
        what = f"{customer} is {f'throttled to {hold.rate}' if hold.rate else 'paused'} by {hold.created_by}"
        page = f"/customers?{urlencode({'field': field})}"
        resume = {"field": field, "value": hold.value, "only": "throttle" if hold.rate else "pause"}
        fix = ("customers.resume", resume) if snapshot.names_customers else None
        problem = Problem(
            Kind.CUSTOMER_HELD, hold.name, "info", what, "relet customers holds", hold.created_at, page, fix=fix
        )
        held_at = held_since.get(hold.name)
        if held_at is not None and hold.reason:
            problem = snapshot.warn_if_forgotten(problem, held_at)
        elif held_at is not None and not snapshot.is_recent(held_at):
            problem = replace(problem, severity="warning", what=f"{what} without a reason, and jobs wait")
        yield problem
