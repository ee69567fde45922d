"""Detect jobs that seem to hang or are blocked.

Jobs may wait behind a hanging run for a limit or an order key. Others cannot write, because an earlier run has left its
transaction open or their database is unreachable.
"""

from __future__ import annotations

from collections.abc import Sequence
from shlex import quote

from msgspec.structs import replace

from relet.formats.duration import format_us
from relet.formats.ids import id_text
from relet.job.outcome import TIMEOUT_ADVICE
from relet.job.state import State
from relet.operations.problems.blocked_loops import loops_holding_runs
from relet.operations.problems.kinds import Kind, Problem, Problems, page_of
from relet.operations.problems.snapshot import Snapshot
from relet.records.formatting import plural
from relet.rules.monitoring.run_stats import RunCounters, RunResult
from relet.runtime.clock import HOUR, MINUTE, SECOND
from relet.store.port.problems import BlockedKey, RunningJob
from relet.store.port.rows import JobRow
from relet.store.port.run_locks import BlockedRun, Blocker, DatabaseWait

LONG_RUN_US = HOUR
OVERDUE_FACTOR = 10
"""A run without a timeout is overdue when it has been silent for this many times the usual duration of its task."""
USUAL_QUANTILE = 0.95
USUAL_MARGIN = 1.5
"""A run that nothing waits for may take this many times the usual duration without a warning."""
MIN_USUAL_RUNS = 3
"""How many jobs of a task must have succeeded before its usual duration is known."""


def long_runs(snapshot: Snapshot) -> Problems:
    """Report jobs that have run for over an hour and seem to hang, unless their task usually runs that long, or forever."""
    claim_times: dict[str, list[int]] = {}
    for run in hung_runs(snapshot):
        silent_us = snapshot.now - run.progress_at
        if silent_us <= LONG_RUN_US or run.task in snapshot.endless_tasks or loops_holding_runs(snapshot, [run]):
            continue
        if run.timeout_us or silent_us > USUAL_MARGIN * (_usual_us(snapshot, run) or 0):
            claim_times.setdefault(run.task, []).append(run.claimed_at)
    for task, times in claim_times.items():
        what = f"task {task} has {plural(len(times), 'job')} running for more than {format_us(LONG_RUN_US)}"
        advice = (
            f"see: relet jobs ls --stuck {format_us(LONG_RUN_US)}; requeue those that hang with relet jobs release, "
            f"and then give the task {TIMEOUT_ADVICE}"
        )
        yield Problem(Kind.LONG_RUN, task, "warning", what, advice, min(times), "/workers")


def hung_runs(snapshot: Snapshot) -> list[RunningJob]:
    """Return the runs that have shown no progress for `alert_after`, and are not within a timeout."""
    oldest = snapshot.store.insights.leases(1) if any(worker.held for worker in snapshot.workers) else []
    if not oldest or snapshot.is_recent(oldest[0].claimed_at):
        return []
    return [run for run in snapshot.runs if not snapshot.is_working(run)]


def is_overdue(snapshot: Snapshot, run: RunningJob) -> bool:
    """Return whether one of the `hung_runs` is past its timeout, or has been silent far longer than its task's runs last.

    Any other may be an ordinary long job, until it has been silent for an hour.
    """
    silent_us = snapshot.now - run.progress_at
    if run.timeout_us or silent_us >= LONG_RUN_US:
        return True
    usual_us = _usual_us(snapshot, run)
    return usual_us is not None and silent_us >= OVERDUE_FACTOR * usual_us


def _usual_us(snapshot: Snapshot, run: RunningJob) -> int | None:
    totals = snapshot.run_totals.get((run.queue, run.task), RunCounters())
    return totals.run.quantile(USUAL_QUANTILE) if totals.of(RunResult.SUCCEEDED) >= MIN_USUAL_RUNS else None


def held_by_runs(snapshot: Snapshot, waiting: Problem, holders: Sequence[RunningJob]) -> Problems:
    """Report waiting jobs as an effect of the hung runs that hold them, so that all who wait for these share an alert.

    This is critical if a run is overdue or has stopped reporting progress, and otherwise a warning.
    """
    first = min(holders, key=lambda run: run.claimed_at)
    silent = format_us(snapshot.now - max(run.progress_at for run in holders))
    what = f"jobs cannot start behind {plural(len(holders), 'running job')} of {tasks_of(holders)}, without progress for {silent}"
    advice = (
        f"if the oldest hangs, requeue it: relet jobs release {id_text(first.id)}; "
        f"then let the task report progress, or give it {TIMEOUT_ADVICE}"
    )
    causes = (Kind.RESULTS_REFUSED.key(first.worker), Kind.WORKER_HUNG.key(first.worker))
    is_critical = any(run.progress_at > run.claimed_at or is_overdue(snapshot, run) for run in holders)
    severity = "critical" if is_critical else "warning"
    cause = Problem(Kind.LONG_RUN, first.task, severity, what, advice, first.claimed_at, "/workers", causes)
    # Behind a blocked loop, the oldest run may be innocent, and releasing it would only repeat it.
    loops = loops_holding_runs(snapshot, holders)
    if not loops:
        yield replace(cause, quiet=True, advisory=True)
    yield replace(waiting, severity=severity, causes=(*waiting.causes, *loops, cause.key), advisory=True)


def tasks_of(runs: Sequence[RunningJob]) -> str:
    """List the names of the tasks of these runs."""
    return ", ".join(sorted({run.task for run in runs}))


def blocked_keys(snapshot: Snapshot) -> Problems:
    """Report due jobs that wait for a limit or an order key, which is held by jobs that hang or keep failing."""
    hung = {run.id: run for run in hung_runs(snapshot)}
    paused = {queue.name for queue in snapshot.queues if queue.paused_at}
    retrying = {
        job.id: job
        for job in snapshot.facts.retrying
        if job.claimed_at is None and job.queue not in paused and not snapshot.is_recent(job.first_failed_at)
    }
    for blocked in snapshot.store.insights.keys_blocked_by([*hung, *retrying]):
        if snapshot.is_recent(blocked.waiting_since):
            continue
        if all(job_id in hung for job_id in blocked.holders):
            holders = [hung[job_id] for job_id in blocked.holders]
            waiting = _waiting(snapshot, blocked, holders[0].task, max(run.claimed_at for run in holders))
            yield from held_by_runs(snapshot, waiting, holders)
        elif not blocked.limit:
            head = retrying[blocked.holders[0]]
            waiting = _waiting(snapshot, blocked, head.task, head.first_failed_at)
            what = f"{waiting.what}, because a job of {head.task} keeps failing"
            yield replace(waiting, severity="warning", what=what, alerted_with=snapshot.failures.key_of_job(head.id))


def _waiting(snapshot: Snapshot, blocked: BlockedKey, task: str, held_at: int) -> Problem:
    since_at = max(blocked.waiting_since, held_at)
    # The key of a limit is left out, because it often names a customer.
    noun, section, name = ("limit", "limits", blocked.limit) if blocked.limit else ("order key", "lines", blocked.key)
    what = f"jobs wait for {noun} {name}, and none has started for {format_us(snapshot.now - since_at)}"
    subject = f"{section}/{blocked.limit or task}"
    advice = f"relet {section} show {quote(name)}"
    page = page_of(section, name)
    problem = Problem(Kind.JOBS_BLOCKED, subject, "critical", what, advice, since_at, page, (Kind.NO_WORKER,))
    return problem if blocked.limit else replace(problem, order_key=blocked.key)


# ── Jobs that cannot write ──


MIN_BLOCKED_US = 10 * SECOND
"""A transaction that a worker has ended, or that ends by itself, blocks its job for less than this."""
MAX_LOCK_WAIT_US = MINUTE
"""An atomic job that has run for this long since its last report is no longer blocked."""
MIN_OUTAGE_US = 30 * SECOND
"""An ordinary switchover postpones atomic jobs for less than this."""

_OPEN = (State.RUNNING, State.READY, State.SCHEDULED, State.WAITING)
_TERMINATE = "end its session in {database}: select pg_terminate_backend({pid})"
_ROLES = "; workers do that themselves if they are up to date and share a database role"
_ADVICE = {
    Blocker.POSTGRESQL: _TERMINATE + _ROLES,
    Blocker.STORE: _TERMINATE + _ROLES,
    Blocker.MYSQL: (
        "restart the worker of the earlier run, or end its session in MySQL: find its trx_mysql_thread_id in "
        "information_schema.innodb_trx, and KILL it"
    ),
    Blocker.SQLITE: "restart the worker of the earlier run, or whatever else keeps the SQLite file locked",
}


def blocked_by_earlier_runs(snapshot: Snapshot) -> Problems:
    """Report each task with such jobs, and how to free the job that has been blocked for the longest time."""
    reports = sorted(snapshot.store.blocked_runs(), key=lambda report: report.since_at)
    jobs = snapshot.store.insights.jobs_by_id([report.job_id for report in reports]) if reports else {}
    by_task: dict[str, list[BlockedRun]] = {}
    for report in reports:
        if (job := jobs.get(report.job_id)) is not None and _is_blocked(report, job, snapshot.now):
            by_task.setdefault(job.task, []).append(report)
    for task, (first, *others) in by_task.items():
        job_id = id_text(first.job_id)
        is_store = first.blocker is Blocker.STORE
        has_lasted = first.seen_at - first.since_at >= snapshot.alert_after_us
        yield Problem(
            Kind.TRANSACTION_LEFT_OPEN,
            task,
            "critical" if has_lasted and not is_store else "warning",
            f"{plural(len(others) + 1, 'job')} of {task} {'may be ' if is_store else ''}blocked by the open transaction "
            f"of an earlier run, such as {job_id}",
            _ADVICE[first.blocker].format(pid=first.pid, database="the store" if is_store else "your database"),
            first.since_at,
            f"/jobs/{job_id}",
            (Kind.NO_WORKER,),
            quiet=snapshot.is_recent(first.since_at),
            advisory=True,
        )


def _is_blocked(report: BlockedRun, job: JobRow, now: int) -> bool:
    is_running = job.state is State.RUNNING
    if report.blocker is Blocker.STORE:
        return is_running and job.epoch == report.epoch and now - report.since_at >= MIN_BLOCKED_US
    if is_running and now - max(job.started_at or 0, report.seen_at) > MAX_LOCK_WAIT_US:
        return False
    return job.state in _OPEN and report.seen_at - report.since_at >= MIN_BLOCKED_US


def waiting_for_database(snapshot: Snapshot) -> Problems:
    """Report the atomic tasks whose jobs have been postponed by an outage, and have not succeeded since."""
    reports = snapshot.store.database_waits()
    jobs = snapshot.store.insights.jobs_by_id([report.job_id for report in reports]) if reports else {}
    since: dict[DatabaseWait, int] = {}
    for report in reports:
        since_at = max(report.since_at, snapshot.failures.succeeded_at.get(report.task, 0))
        job = jobs.get(report.job_id)
        if job is not None and job.state in _OPEN and report.seen_at - since_at >= MIN_OUTAGE_US:
            since[report] = since_at
    if not since:
        return
    since_at = min(since.values())
    last = max(since, key=lambda report: report.seen_at)
    has_lasted = last.seen_at - since_at >= snapshot.alert_after_us
    tasks = last.task + (f" and {plural(len(since) - 1, 'other task')}" if len(since) > 1 else "")
    yield Problem(
        Kind.DATABASE_UNAVAILABLE,
        "",
        "critical" if has_lasted else "warning",
        f"atomic jobs of {tasks} wait for the application's database: {last.error}",
        "check that the workers reach that database's primary, and that it takes writes; the jobs keep trying, and "
        "use no attempts",
        since_at,
        f"/jobs/{id_text(last.job_id)}",
        quiet=not has_lasted,
        advisory=True,
    )
