"""Detect jobs that cannot write, because an earlier run has left its transaction open or their database is away."""

from __future__ import annotations

from relet.formats.ids import id_text
from relet.job.state import State
from relet.operations.problems.kinds import Kind, Problem, Problems
from relet.operations.problems.snapshot import Snapshot
from relet.records.formatting import plural
from relet.runtime.clock import MINUTE, SECOND
from relet.store.port.rows import JobRow
from relet.store.port.run_locks import BlockedRun, Blocker, DatabaseWait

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
