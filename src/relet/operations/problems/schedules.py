"""Detect routines and schedules that fail, are overdue, miss their due times, or cannot run, and a stopped Beat."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from itertools import product
from shlex import quote

from msgspec.structs import replace

from relet.errors import UsageError
from relet.formats.cron import REMEMBERED_SCHEDULES, zone_of
from relet.formats.duration import format_us
from relet.formats.ids import id_text
from relet.job.state import State
from relet.operations.problems.kinds import Kind, Problem, Problems, page_of
from relet.operations.problems.runs import LONG_RUN_US, hung_runs, is_overdue
from relet.operations.problems.snapshot import Snapshot
from relet.records.formatting import plural
from relet.rules.limits.customer import CustomerHold
from relet.rules.monitoring.alerts import Severity
from relet.rules.monitoring.cause import display_line
from relet.rules.schedules.recurrence import Recurrence
from relet.rules.why.schedule import explain_no_capable_worker
from relet.runtime.clock import DAY, MINUTE
from relet.store.port.alerts import BEAT_RECORD_US
from relet.store.port.problems import FailedJob, RunningJob
from relet.store.port.rows import ScheduleRow

OVERDUE_US = MINUTE
"""How late a schedule must be before it is reported as overdue.

Every worker checks for due schedules each second, so a delay this long means that no worker is checking.
"""
LONG_WAIT_US = DAY
"""How long a due schedule may wait for the schedules that it depends on before this is reported as a problem."""


def schedule_problems(snapshot: Snapshot) -> Problems:
    """Report the problems of each routine and schedule that no operator has disabled, or paused with a reason."""
    is_skipping = any(row.live for row in snapshot.facts.schedules)
    retrying = (
        {job.id: job for job in (*snapshot.facts.retrying, *snapshot.facts.retrying_later)} if is_skipping else {}
    )
    hung = {run.id: run for run in hung_runs(snapshot)} if is_skipping else {}
    for row in snapshot.facts.schedules:
        if row.dormant:
            yield _dormant(row)
            continue
        if row.disabled_at is not None or row.failures:
            failure = snapshot.failures.key_of_error(row.error, row.definition.task) if row.error else ""
            yield replace(_failing(row), alerted_with=failure)
        if row.disabled_at is None:
            yield from _unrunnable(row, snapshot)
            yield from list(_overdue(row, snapshot)) or _skipped(row, snapshot, retrying, hung)
    for row in snapshot.facts.paused_schedules:
        yield from _forgotten_pause(row, snapshot)


def stopped_beats(snapshot: Snapshot) -> Problems:
    """Report each Celery Beat that has been gone for `alert_after`. A shorter gap, as in a deploy, is not even listed."""
    for name, seen_at in snapshot.store.beats():
        if snapshot.now - seen_at > 2 * BEAT_RECORD_US and not snapshot.is_recent(seen_at + BEAT_RECORD_US):
            what = (
                f"Celery's Beat of {name} has stopped or hangs, so its periodic tasks are not sent; "
                f"last seen {format_us(snapshot.now - seen_at)} ago"
            )
            advice = f"restart Celery's Beat; or, if you have retired it: relet alerts forget-beat {quote(name)}"
            yield Problem(Kind.BEAT_STOPPED, name, "critical", what, advice, seen_at, "/workers", (Kind.NO_WORKER,))


def _dormant(row: ScheduleRow) -> Problem:
    what = f"is dormant and creates no jobs: no worker of queue {row.definition.queue} declares it"
    advice = f"start a worker that declares it; or, if you have removed it: {_command(row, 'delete')}"
    return _problem(Kind.SCHEDULE_UNRUNNABLE, "warning", row, what, advice, row.ended_at or row.changed_at)


def _failing(row: ScheduleRow) -> Problem:
    error = f" ({row.error.strip().partition(chr(10))[0]})" if row.error else ""
    if row.disabled_at is None:
        runs = "run" if row.failures == 1 else plural(row.failures, "run")
        what = f"has failed in its last {runs}{error}"
        return _problem(
            Kind.SCHEDULE_FAILING, "warning", row, what, _command(row, "show"), row.failure_at or row.changed_at
        )
    advice = f"{'fix it; then wait for its next trial run, or ' if row.recovers else ''}{_command(row, 'enable')}"
    what = f"is disabled: {row.disable_reason}{error}"
    problem = _problem(Kind.SCHEDULE_FAILING, "warning", row, what, advice, row.disabled_at)
    return replace(problem, fix=(f"{row.definition.kind}s.enable", {"name": row.definition.name}))


def _unrunnable(row: ScheduleRow, snapshot: Snapshot) -> Problems:
    kind = Kind.SCHEDULE_UNRUNNABLE
    schedule = row.definition
    if row.unreadable:
        what = "was written by a newer version of Relet"
        yield _problem(kind, "warning", row, what, "install that version on all hosts", row.changed_at)
    elif cause := explain_no_capable_worker(schedule, snapshot.claiming):
        what = f"cannot run: {cause}"
        advice = f"{snapshot.advice.remedy(schedule.queue, schedule.task)}; or {_command(row, 'disable')}"
        causes = (
            Kind.QUEUE_UNSERVED.key(schedule.queue),
            Kind.NO_CAPABLE_WORKER.key(f"{schedule.queue}/{schedule.task}"),
        )
        # The alert comes when a run is missed or waits, because the worker may be back before the next due time.
        yield replace(
            _problem(kind, "critical", row, what, advice, row.ended_at or row.changed_at, *causes), quiet=True
        )
    elif schedule.rule is not None and schedule.rule.cron:
        try:
            zone_of(schedule.rule.tz)
        except UsageError as error:
            what = f"has due times that cannot be calculated on this host: {error}"
            advice = "install time zone data (tzdata) on the hosts of your workers"
            yield _problem(kind, "warning", row, what, advice, row.changed_at)


def _overdue(row: ScheduleRow, snapshot: Snapshot) -> Problems:
    now = snapshot.now
    name = row.definition.name
    advice = f"relet why {quote(name)}"
    if row.due_at is not None and now - row.due_at > OVERDUE_US:
        what = f"was due {format_us(now - row.due_at)} ago, and no worker has fired it"
        causes = Kind.NO_WORKER, Kind.SCHEDULE_UNRUNNABLE.key(name)
        problem = _problem(Kind.SCHEDULE_OVERDUE, "critical", row, what, advice, row.due_at, *causes)
        yield replace(problem, quiet=snapshot.may_wait_for_worker(row.definition.queue, row.due_at))
    elif (waits_since := _waiting_since(row)) is not None and now - waits_since > LONG_WAIT_US:
        others = row.definition.depends_on
        what = f"has waited for {', '.join(others)} for {format_us(now - waits_since)}"
        causes = map(Kind.SCHEDULE_FAILING.key, others)
        yield _problem(Kind.SCHEDULE_OVERDUE, "warning", row, what, advice, waits_since, *causes)


def _skipped(
    row: ScheduleRow, snapshot: Snapshot, retrying: Mapping[bytes, FailedJob], hung: Mapping[bytes, RunningJob]
) -> Problems:
    """Report due times that are skipped behind a run that keeps failing or snoozing, hangs, or waits for a paused customer."""
    if not row.live or row.definition.overlap == "allow":
        return
    job_id = row.live[0]
    run = hung.get(job_id)
    failed = retrying.get(job_id)
    snoozed = next((job for job in snapshot.facts.snoozing if job.id == job_id), None)
    if run and is_overdue(snapshot, run):
        because = f"has shown no progress for {format_us(snapshot.now - run.progress_at)}"
        since_at = run.progress_at
        alert_key = Kind.LONG_RUN.key(run.task)
    elif failed and _keeps_failing(snapshot, failed):
        because = f"has failed and is being retried: {display_line(failed.error)}"
        since_at = failed.first_failed_at
        alert_key = snapshot.failures.key_of_job(job_id)
    elif snoozed and _keeps_snoozing(snapshot, snoozed):
        because = f"has been snoozing for {format_us(snapshot.now - snoozed.first_failed_at)}"
        since_at = snoozed.first_failed_at
        alert_key = ""
    elif row.progress.missed and (pause := _pause_of_child(snapshot, job_id)):
        because = "waits for a job of a paused customer"
        since_at = pause.created_at
        alert_key = ""
    else:
        return
    what = f"has skipped {plural(row.progress.missed, 'due time')}, because its previous run {because}"
    problem = _problem(Kind.SCHEDULE_OVERDUE, "warning", row, what, f"relet why {id_text(job_id)}", since_at)
    yield replace(problem, advisory=True, alerted_with=alert_key)


def _pause_of_child(snapshot: Snapshot, flow_id: bytes) -> CustomerHold | None:
    """Return a customer's pause that holds a job which this flow waits for, even through other flows."""
    insights = snapshot.store.insights
    pauses = [hold for hold in insights.holds() if not hold.rate]
    flows = [flow_id] if pauses else []
    while flows:
        waited_for = [step.child_id for steps in insights.open_steps(flows).values() for step in steps if step.child_id]
        children = [child for child in insights.jobs_by_id(waited_for).values() if not child.state.ended]
        for child, pause in product(children, pauses):
            if child.state is not State.RUNNING and pause.covers(child.args, child.options):
                return pause
        flows = [child.id for child in children if child.epoch]
    return None


def _keeps_failing(snapshot: Snapshot, job: FailedJob) -> bool:
    """Return whether a job first failed `alert_after` ago, unless its first retry is running or a pause holds it."""
    is_first_retry = job.claimed_at is not None and job.failed_at == job.first_failed_at
    return not (snapshot.is_recent(job.first_failed_at) or is_first_retry or _is_paused(snapshot, job))


def _keeps_snoozing(snapshot: Snapshot, job: FailedJob) -> bool:
    """Return whether a job first snoozed an hour ago, unless it is at work now, or waits for a pause or newer code."""
    is_at_work = job.claimed_at is not None and not snapshot.is_recent(job.claimed_at)
    is_held = _is_paused(snapshot, job) or any(wait.name == job.task for wait in snapshot.facts.code_waits)
    return snapshot.now - job.first_failed_at >= LONG_RUN_US and not (is_at_work or is_held)


def _is_paused(snapshot: Snapshot, job: FailedJob) -> bool:
    return any(queue.paused_at for queue in snapshot.queues if queue.name == job.queue)


def _forgotten_pause(row: ScheduleRow, snapshot: Snapshot) -> Problems:
    """Report a pause without a reason, once a due time that it has missed is `alert_after` old."""
    due_at = None if row.paused_at is None or row.dormant else _first_due_after(row.definition.rule, row.paused_at)
    if due_at is not None and not snapshot.is_recent(due_at):
        what = f"is paused by {row.paused_by} without a reason, and has missed its runs for {format_us(snapshot.now - due_at)}"
        advice = f"{_command(row, 'resume')}; or pause it again with --reason"
        problem = _problem(Kind.SCHEDULE_OVERDUE, "warning", row, what, advice, due_at)
        yield replace(problem, advisory=True, fix=(f"{row.definition.kind}s.resume", {"name": row.definition.name}))


def _waiting_since(row: ScheduleRow) -> int | None:
    """Return since when a due schedule has been waiting for the schedules that it depends on, or None if it is not."""
    pending_at = row.progress.pending_at
    if pending_at is None or not row.definition.depends_on:
        return None
    # `pending_at` holds only the latest due time, but the schedule may have been waiting for longer.
    # The wait began at the first due time after the schedule's last run.
    first_due_at = _first_due_after(row.definition.rule, row.fired_at or row.changed_at)
    return min(first_due_at or pending_at, pending_at)


@lru_cache(maxsize=REMEMBERED_SCHEDULES)
def _first_due_after(rule: Recurrence | None, at: int) -> int | None:
    """Return the first due time after `at`, or None if it is unknown. Every scrape of the metrics asks again."""
    try:
        return None if rule is None else rule.next_after(at)
    except UsageError:
        return None


def _problem(
    kind: Kind, severity: Severity, row: ScheduleRow, what: str, advice: str, since_at: int, *causes: str
) -> Problem:
    """Build a problem whose text is the schedule's name followed by `what`."""
    noun = row.definition.kind
    name = row.definition.name
    return Problem(kind, name, severity, f"{noun} {name} {what}", advice, since_at, page_of(f"{noun}s", name), causes)


def _command(row: ScheduleRow, subcommand: str) -> str:
    return f"relet {row.definition.kind}s {subcommand} {quote(row.definition.name)}"
