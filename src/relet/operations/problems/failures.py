"""Detect jobs that fail permanently, and tasks of which most jobs fail or expire."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from operator import attrgetter
from shlex import quote
from typing import NamedTuple
from urllib.parse import urlencode

from msgspec.structs import replace

from relet.formats.duration import format_us
from relet.formats.ids import id_text
from relet.operations.problems.failure_groups import FailureGroup, commonest_recent_error
from relet.operations.problems.kinds import Kind, Problem, Problems
from relet.operations.problems.snapshot import Snapshot
from relet.records.formatting import plural
from relet.rules.monitoring.alerts import Severity
from relet.rules.monitoring.cause import cause_key, display_line
from relet.rules.monitoring.health import CRITICAL_JOBS, CRITICAL_SHARE, MAJORITY, MAX_GAP_US, Outcomes, lasting_loss
from relet.runtime.clock import DAY, HOUR, MINUTE
from relet.store.port.problems import MAX_FAILED_JOBS, MAX_STUCK_JOBS, FailedJob, StuckReason

PROMISING_RETRY_US = MINUTE
"""A retry that has run for this long may well succeed, so its job no longer counts as failed."""
LONG_RETRYING_US = 30 * MINUTE
"""How long a job must have kept failing before `RetryLater` is no longer taken for polling or a busy service."""
LATE_RETRY_US = HOUR
"""A retry that comes this long after its job's first failure makes the job late, even if it then succeeds."""
OLD_DEAD_US = 7 * DAY


class Outage(NamedTuple):
    """The failures that show that a task hardly succeeds any more."""

    what: str
    failed: dict[str, list[FailedJob]]
    """The jobs that have failed during the outage, by the subject of their group."""
    severity: Severity = "critical"


def failing_jobs(snapshot: Snapshot) -> Problems:
    """Report each cause of dead letters as a warning, or as critical if its task hardly succeeds any more.

    Retries that do not help are a warning too. Only the commonest cause of a task and its frequent ones report an
    outage, so that varying errors page once.
    """
    by_task: dict[str, list[FailureGroup]] = {}
    for group in snapshot.failures.groups.values():
        by_task.setdefault(group.task, []).append(group)
    for task, groups in by_task.items():
        outage = _none_succeeds(snapshot, task, groups) or _most_die(snapshot, task, groups)
        outage = outage or _retries_are_stuck(snapshot, task, groups)
        counts = Counter({subject: len(jobs) for subject, jobs in outage.failed.items()} if outage else ())
        for group in groups:
            if outage and (group.subject == counts.most_common(1)[0][0] or counts[group.subject] >= CRITICAL_JOBS):
                failed = sorted(outage.failed[group.subject], key=lambda job: job.failed_at)
                problem = _problem(snapshot, group, outage.what, failed)
                yield replace(problem, severity=outage.severity, count=len(group.dead) + len(group.retrying))
            elif group.dead:
                yield _problem(snapshot, group, "", group.dead)


def _none_succeeds(snapshot: Snapshot, task: str, groups: Sequence[FailureGroup]) -> Outage | None:
    """Return the outage of a task that has only failed for `alert_after`.

    A burst of rejections, or of failures that will be retried, says nothing about the time since. Such failures must
    themselves span `alert_after`. A job that has raised `RetryLater` may only be polling, so it counts once it is dead.
    """
    succeeded_at = snapshot.failures.succeeded_at.get(task, 0)
    by_group: dict[str, list[FailedJob]] = {}
    for group in groups:
        retried = [job for job in _awaiting_retry(snapshot, group) if not job.is_deliberate]
        by_group[group.subject] = [job for job in (*group.dead, *retried) if job.failed_at > succeeded_at]
    failed = [job for jobs in by_group.values() for job in jobs]
    if len(failed) < CRITICAL_JOBS:
        return None
    # In a flood, only some of the failures are read. The statistics still know when it began and when it was last seen.
    series = [
        (row.failing_since, row.ran_at) for row in snapshot.facts.activity if row.task == task and row.failing_since
    ]
    since_at = max(succeeded_at, min([job.first_failed_at for job in failed] + [first for first, _ in series]))
    flood_ends = [last for _, last in series if has_unread_failures(snapshot)]
    last_at = max([_last_related_failure(snapshot, failed, since_at), *flood_ends])
    unexpected = sum(job.failed_at > succeeded_at and not job.is_deliberate for group in groups for job in group.dead)
    if (snapshot.now if unexpected >= CRITICAL_JOBS else last_at) - since_at < snapshot.alert_after_us:
        return None
    return Outage(f", and none has succeeded for {format_us(snapshot.now - since_at)}", by_group)


def _last_related_failure(snapshot: Snapshot, failed: Sequence[FailedJob], since_at: int) -> int:
    """Return when the failures that began at `since_at` were last seen. A few jobs long after a burst are unrelated."""
    later = [job for job in failed if job.failed_at - since_at >= snapshot.alert_after_us]
    if len(later) < CRITICAL_JOBS:
        later = [job for job in later if job.first_failed_at - since_at <= snapshot.alert_after_us + MAX_GAP_US]
    return max((job.failed_at for job in later), default=since_at)


def _awaiting_retry(snapshot: Snapshot, group: FailureGroup) -> list[FailedJob]:
    """Return the jobs that are being retried, except those that a pause holds or whose retry may be succeeding."""
    paused = {queue.name for queue in snapshot.queues if queue.paused_at}
    return [
        job
        for job in group.retrying
        if job.queue not in paused and (job.claimed_at is None or snapshot.now - job.claimed_at < PROMISING_RETRY_US)
    ]


def _retries_are_stuck(snapshot: Snapshot, task: str, groups: Sequence[FailureGroup]) -> Outage | None:
    """Return a warning about a task whose retries have not helped for `alert_after`.

    Either most of its runs keep failing, or none succeeds and the jobs are delayed by more than a brief fault would.
    """
    loss = snapshot.mostly_failing.get(task)
    by_group = {
        group.subject: [
            job
            for job in _awaiting_retry(snapshot, group)
            if not snapshot.is_recent(job.first_failed_at) and (loss or _is_long_delayed(snapshot, job))
        ]
        for group in groups
    }
    stuck = [job for jobs in by_group.values() for job in jobs]
    if len(stuck) < CRITICAL_JOBS:
        return None
    if loss:
        what = f", and {loss.share:.0%} of its runs have failed in the last {format_us(snapshot.now - loss.since_at)}"
    else:
        since_at = max(snapshot.failures.succeeded_at.get(task, 0), min(job.first_failed_at for job in stuck))
        what = f", and none has succeeded for {format_us(snapshot.now - since_at)}"
    return Outage(what, by_group, "warning")


def _is_long_delayed(snapshot: Snapshot, job: FailedJob) -> bool:
    """Return whether a job has long been failing, or will be retried late. A success of its task restarts the time."""
    since_at = max(job.first_failed_at, snapshot.failures.succeeded_at.get(job.task, 0))
    if snapshot.is_recent(since_at):
        return False
    return job.failed_at - since_at >= LONG_RETRYING_US or (job.retry_at or snapshot.now) - since_at > LATE_RETRY_US


def _most_die(snapshot: Snapshot, task: str, groups: Sequence[FailureGroup]) -> Outage | None:
    """Return the outage of a task of which four in five jobs have kept failing permanently for `alert_after`."""
    if task not in snapshot.facts.losing_tasks or sum(len(group.dead) for group in groups) < CRITICAL_JOBS:
        return None
    died_at = sorted(job.failed_at for group in groups for job in group.dead)
    read_since = snapshot.facts.dead[-1].failed_at if _has_unread_dead(snapshot) else 0

    def open_dead(period: Outcomes) -> int:
        # The statistics also count muted and resolved dead letters, so they only stand in for those that were not read.
        if period.at < read_since:
            return period.dead
        return bisect_left(died_at, period.end_at) - bisect_left(died_at, period.at)

    loss = lasting_loss(snapshot.outcomes(task), open_dead, CRITICAL_SHARE, snapshot.alert_after_us)
    if loss is None or died_at[-1] < loss.since_at:
        return None
    failed = {group.subject: [job for job in group.dead if job.failed_at >= loss.since_at] for group in groups}
    span = format_us(snapshot.now - loss.since_at)
    return Outage(f", and {loss.share:.0%} of its jobs have died in the last {span}", failed)


def expiring_jobs(snapshot: Snapshot) -> Problems:
    """Report tasks of which most jobs have expired for `alert_after`. This is critical if four in five have."""
    for task in (task for task, expired in snapshot.facts.losing_tasks.items() if expired):
        find = partial(lasting_loss, snapshot.outcomes(task), attrgetter("expired"), span_us=snapshot.alert_after_us)
        critical = find(CRITICAL_SHARE)
        if loss := critical or find(MAJORITY):
            what = (
                f"{plural(loss.jobs, 'job')} of {task} expired before they could start, which is {loss.share:.0%} of "
                f"its jobs in the last {format_us(snapshot.now - loss.since_at)}"
            )
            advice = (
                f"start more workers, or raise its priority or its limits, and see: relet jobs ls --task {quote(task)}"
            )
            severity = "critical" if critical else "warning"
            page = f"/jobs?{urlencode({'q': f'task:{task} state:cancelled'})}"
            problem = Problem(Kind.JOBS_FAILING, f"{task}/expired", severity, what, advice, loss.since_at, page)
            yield replace(problem, advisory=True, count=loss.jobs, harmed_jobs=loss.jobs)


def _problem(snapshot: Snapshot, group: FailureGroup, outage: str, failed: Sequence[FailedJob]) -> Problem:
    mixed = "; the commonest recent error" if group.subject == group.task else ""
    what = f"{_counts(snapshot, group)}{outage}{mixed}: {display_line(commonest_recent_error(failed))}"
    since_at = min(job.first_failed_at for job in (*group.dead[:1], *group.retrying[:1]))
    advice, page = _where_to_look(group)
    causes = tuple(_failed_undos_of(snapshot, group))
    problem = Problem(Kind.JOBS_FAILING, group.subject, "warning", what, advice, since_at, page, causes)
    recent = sum(snapshot.now - job.failed_at < HOUR for job in (*group.dead, *group.retrying))
    return replace(problem, advisory=True, count=len(group.dead), harmed_jobs=recent)


def _failed_undos_of(snapshot: Snapshot, group: FailureGroup) -> Iterator[str]:
    """Yield the key of the failed undo whose undo jobs, or whose flows, are the dead letters of this group."""
    for undo in snapshot.facts.stuck[StuckReason.FAILED_UNDO]:
        job_id = undo.oldest_id
        if group.task == undo.name and len(group.dead) <= undo.jobs and (flow := snapshot.store.insights.flow(job_id)):
            job_id = flow.undoes or job_id
        if snapshot.failures.key_of_job(job_id) == group.key:
            yield Kind.UNDO_FAILED.key(undo.name)


def _counts(snapshot: Snapshot, group: FailureGroup) -> str:
    retried_jobs = len(snapshot.facts.retrying) + len(snapshot.facts.retrying_later)
    is_partial = has_unread_failures(snapshot) or (not group.dead and retried_jobs >= MAX_STUCK_JOBS)
    at_least = "at least " if is_partial else ""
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
    return _has_unread_dead(snapshot) or len(snapshot.facts.retrying) >= MAX_STUCK_JOBS


def _has_unread_dead(snapshot: Snapshot) -> bool:
    return len(snapshot.facts.dead) >= min(snapshot.cap, MAX_FAILED_JOBS)


def dead_letters(snapshot: Snapshot) -> Problems:
    """Report the number of unresolved dead letters, as a warning if the oldest is more than a week old.

    This raises an alert only for dead letters without a recorded cause. The others are reported by their cause.
    """
    oldest_at = snapshot.facts.oldest_dead_at
    if oldest_at is not None and (count := sum(queue.dead for queue in snapshot.queues)):
        severity = "warning" if snapshot.now - oldest_at > OLD_DEAD_US else "info"
        what = f"{snapshot.count(count, 'dead letter')} to review"
        quiet = oldest_at > snapshot.facts.old_dead_until
        problem = Problem(Kind.DEAD_LETTERS, "", severity, what, "relet dead ls", oldest_at, "/dead", quiet=quiet)
        yield replace(problem, harmed_jobs=0)  # The current ones are listed by cause.
