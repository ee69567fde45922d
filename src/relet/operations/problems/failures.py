"""Detect jobs that fail permanently, and tasks of which no job succeeds."""

from __future__ import annotations

from collections.abc import Iterator
from shlex import quote
from urllib.parse import urlencode

from relet.formats.duration import format_us
from relet.formats.ids import id_text
from relet.operations.problems.failure_groups import FailureGroup
from relet.operations.problems.kinds import Kind, Problem, Problems
from relet.operations.problems.snapshot import Snapshot
from relet.records.formatting import plural
from relet.rules.monitoring.cause import cause_key, display_line
from relet.rules.monitoring.severity import Severity
from relet.runtime.clock import DAY, MINUTE
from relet.store.port.problems import MAX_FAILED_JOBS, MAX_STUCK_JOBS, FailedJob, StuckReason

CRITICAL_JOBS = 5
"""How many jobs of a task must have failed since its last success before that can be critical."""
PROMISING_RETRY_US = MINUTE
"""A retry that has run for this long may well succeed, so its job no longer counts as failed."""
OLD_DEAD_US = 7 * DAY


def failing_jobs(snapshot: Snapshot) -> Problems:
    """Report each cause of dead letters as a warning, or as critical if its task no longer succeeds.

    Only the commonest cause of a task and its frequent ones become critical, so that varying errors page once.
    """
    groups = snapshot.failures.groups.values()
    failed = {group.subject: _failed_since_success(snapshot, group) for group in groups}
    by_task: dict[str, list[FailedJob]] = {}
    for group in groups:
        by_task.setdefault(group.task, []).extend(failed[group.subject])
    commonest: dict[str, FailureGroup] = {}
    for group in sorted(groups, key=lambda group: -len(failed[group.subject])):
        commonest.setdefault(group.task, group)
    for group in groups:
        is_main_cause = group is commonest[group.task] or len(failed[group.subject]) >= CRITICAL_JOBS
        since_at = _outage_start(snapshot, group.task, by_task[group.task]) if is_main_cause else None
        if since_at is not None and not snapshot.is_recent(since_at):
            outage = f", and none has succeeded for {format_us(snapshot.now - since_at)}"
            yield _problem(snapshot, group, "critical", outage)
        elif group.dead:
            yield _problem(snapshot, group, "warning", "")


def _failed_since_success(snapshot: Snapshot, group: FailureGroup) -> list[FailedJob]:
    """Return the jobs that have failed since their task's last success, except for retries that a pause holds."""
    succeeded_at = snapshot.failures.succeeded_at.get(group.task, 0)
    paused = {queue.name for queue in snapshot.queues if queue.paused_at}
    return [
        job
        for job in (*group.dead, *group.retrying)
        if job.failed_at > succeeded_at
        and job.queue not in paused
        and (job.claimed_at is None or snapshot.now - job.claimed_at < PROMISING_RETRY_US)
    ]


def _outage_start(snapshot: Snapshot, task: str, failed: list[FailedJob]) -> int | None:
    """Return since when a task has only failed, or None if too few of its jobs have."""
    if len(failed) < CRITICAL_JOBS:
        return None
    # In a flood, only the newest failures are read. The statistics still know when it began.
    recorded = [row.failing_since for row in snapshot.facts.activity if row.task == task and row.failing_since]
    first_at = min(*recorded, *(job.first_failed_at for job in failed))
    return max(first_at, snapshot.failures.succeeded_at.get(task, 0))


def _problem(snapshot: Snapshot, group: FailureGroup, severity: Severity, outage: str) -> Problem:
    mixed = "; the latest error" if group.subject == group.task else ""
    what = f"{_counts(snapshot, group)}{outage}{mixed}: {display_line(group.latest.error)}"
    since_at = min(job.first_failed_at for job in (*group.dead[:1], *group.retrying[:1]))
    advice, page = _where_to_look(group)
    causes = tuple(_failed_undos_of(snapshot, group))
    return Problem(Kind.JOBS_FAILING, group.subject, severity, what, advice, since_at, page, causes)


def _failed_undos_of(snapshot: Snapshot, group: FailureGroup) -> Iterator[str]:
    """Yield the key of the failed undo whose undo jobs, or whose flows, are the dead letters of this group."""
    for undo in snapshot.facts.stuck[StuckReason.FAILED_UNDO]:
        job_id = undo.oldest_id
        if group.task == undo.name and len(group.dead) <= undo.jobs and (flow := snapshot.store.insights.flow(job_id)):
            job_id = flow.undoes or job_id
        if snapshot.failures.key_of_job(job_id) == group.key:
            yield Kind.UNDO_FAILED.key(undo.name)


def _counts(snapshot: Snapshot, group: FailureGroup) -> str:
    at_least = "at least " if has_unread_failures(snapshot) else ""
    if not group.dead:
        return f"{at_least}{plural(len(group.retrying), 'job')} of {group.task} failed and will be retried"
    retried = f" ({len(group.retrying):,} more will be retried)" if group.retrying else ""
    return f"{at_least}{plural(len(group.dead), 'job')} of {group.task} failed permanently{retried}"


def _where_to_look(group: FailureGroup) -> tuple[str, str]:
    """Return the command and the page that show the group's jobs."""
    if not group.dead:
        job_id = id_text(group.retrying[0].id)
        return f"relet why {job_id}", f"/jobs/{job_id}"
    cause = cause_key(group.task, group.latest.error)
    if group.subject != group.task and all(cause_key(job.task, job.error) == cause for job in group.dead):
        return f"relet dead ls --cause {cause}", f"/dead?cause={cause}"
    return f"relet dead ls --task {quote(group.task)}", f"/dead?{urlencode({'task': group.task})}"


def has_unread_failures(snapshot: Snapshot) -> bool:
    """Return whether more jobs may have failed than the snapshot has read."""
    facts = snapshot.facts
    return len(facts.dead) >= min(snapshot.cap, MAX_FAILED_JOBS) or len(facts.retrying) >= MAX_STUCK_JOBS


def dead_letters(snapshot: Snapshot) -> Problems:
    """Report the number of unresolved dead letters, as a warning if the oldest is more than a week old.

    This raises an alert only for the dead letters of an earlier release, whose causes have none.
    """
    oldest_at = snapshot.facts.oldest_dead_at
    if oldest_at is not None and (count := sum(queue.dead for queue in snapshot.queues)):
        severity = "warning" if snapshot.now - oldest_at > OLD_DEAD_US else "info"
        what = f"{snapshot.count(count, 'dead letter')} to review"
        quiet = oldest_at > snapshot.facts.old_dead_until
        yield Problem(Kind.DEAD_LETTERS, "", severity, what, "relet dead ls", oldest_at, "/dead", quiet=quiet)
