"""Decide for which of its due times a schedule creates a job, and when to check the schedule again.

The code calls creating such a job "firing". A worker locks the schedule while checking it, so two workers never check
it at once. Each due time gets at most one job, even if the clock jumps, because the database refuses a second job for
the same time. This module does no I/O.
"""

from collections.abc import Collection
from typing import NamedTuple

import msgspec

from relet.job.recurrence import ON_TIME_US, Recurrence
from relet.job.schedule import Mode, Schedule
from relet.runtime.clock import SECOND

RECHECK_DELAY_US = SECOND
"""The delay before checking again whether a continuous (always-running) schedule needs a new run.

It prevents a busy loop if runs finish immediately.
"""

DUE = "due"
KEPT_UP = "kept up"
"""The reason recorded with a job that an always-running schedule created because it had too few runs going.

A job that was created because its scheduled time arrived has the reason `DUE` instead.
"""

MAX_BACKFILL_SCAN = 10_000
"""The maximum number of due times that one backfill call scans."""

BACKFILL_PREFIX = "made up for by "
"""The start of the reason recorded with a backfill job. A user requests such a job to make up for a past due time."""


class ScheduleProgress(NamedTuple):
    """A schedule's stored progress: which of its due times have been handled, and when to check it next."""

    settled_until: int
    """The schedule has run or skipped all of its due times up to and including this time."""
    next_at: int | None
    """The time at which a worker should next check whether the schedule is due, or None if no check is planned."""
    pending_at: int | None = None
    """The latest due time whose job has not been created yet, because other schedules must succeed first."""
    previous_at: int | None = None
    """The most recent due time for which the schedule created a job."""
    missed: int = 0
    """How many times the schedule was due without creating a job, since it last created one."""


class SkippedFiring(NamedTuple):
    """A due time that was skipped, with the reason."""

    due_at: int
    because: str


class ScheduleFacts(NamedTuple):
    """The facts that decide whether a schedule may create a job now, as read from the store."""

    now: int
    live: int = 0
    """The number of the schedule's unfinished jobs, which a new job may have to wait for.

    Backfill jobs, which a user requested for past due times, are not counted.
    """
    unmet: bool = False
    """Whether the schedule must wait for another schedule that it depends on.

    That is the case if the other schedule has not succeeded since this one last created a job.
    """
    closed: bool = False
    """Whether the schedule's queue refuses new jobs."""
    taken: frozenset[int] = frozenset()
    """The due times for which the schedule already has a job, and must not create a second one.

    A user may have requested these jobs as a backfill. Or the clock was set back, so that times which were already
    handled are in the future again. Those lie between now and `ScheduleProgress.settled_until`.
    """


class FiringPlan(NamedTuple):
    """The result of checking a schedule: the due times that get a job, the skipped ones, and the progress to store."""

    fire: tuple[int, ...]
    """The due times to create a job for, in ascending order."""
    missed: int
    """How many times the schedule was due without creating a job, between its previous job and the first new one."""
    passed: tuple[SkippedFiring, ...]
    progress: ScheduleProgress


class BackfillPlan(msgspec.Struct, frozen=True):
    """The past due times that a backfill will create jobs for."""

    fire: tuple[int, ...]
    """The due times to create a job for, in ascending order."""
    had: int
    """The number of due times that the backfill skipped because they already had a job."""
    next_at: int | None
    """The time from which to continue the backfill, or None if it is complete."""


OVERLAP = "the previous run had not finished"
CLOSED = "its queue was closed"


def initial_progress(schedule: Schedule, now: int) -> ScheduleProgress:
    """Return the state to store for a new schedule, which determines when it first runs.

    An interval schedule starts with an immediate run. A cron schedule waits for its first due time.
    """
    if schedule.mode is Mode.CONTINUOUS:
        return ScheduleProgress(now, now)
    if schedule.rule is None:
        return ScheduleProgress(now, None)
    settled = now - 1 if schedule.rule.every_us else now
    return ScheduleProgress(settled, schedule.rule.next_after(settled))


def progress_from_now(schedule: Schedule, now: int) -> ScheduleProgress:
    """Return the progress of a schedule that starts over at `now`, ignoring all earlier due times."""
    advanced = initial_progress(schedule, now)
    return advanced if schedule.rule is None else ScheduleProgress(now, schedule.rule.next_after(now))


def progress_after_change(
    before: Schedule, progress: ScheduleProgress, schedule: Schedule, now: int
) -> ScheduleProgress:
    """Return when a schedule should next create jobs, after its definition has changed from `before` to `schedule`.

    If the timing is the same in both definitions, `progress` is returned unchanged. Otherwise the schedule starts over
    at `now`. If runs were overdue under the old timing, the latest still gets a job, which uses the new definition. The
    earlier ones count as missed.
    """
    if schedule.rule is None or before.rule is None or schedule.mode is Mode.CONTINUOUS:
        return progress_from_now(schedule, now)
    if schedule.rule.has_same_times_as(before.rule):
        return progress
    overdue = before.rule.due(min(progress.settled_until, now), now, schedule.rule.catchup)
    return progress_from_now(schedule, now)._replace(
        pending_at=overdue.fire[-1] if overdue.fire else progress.pending_at,
        previous_at=progress.previous_at,
        missed=progress.missed + overdue.missed + len(overdue.fire[1:]),
    )


def progress_after_zone_change(schedule: Schedule, progress: ScheduleProgress, now: int) -> ScheduleProgress:
    """Recompute a schedule's next due time under the current rules of its time zone, and return the updated progress.

    Nothing changes unless the rules have changed. Raises UsageError if this host does not know the zone.
    """
    rule = schedule.rule
    if rule is None or not rule.cron or progress.next_at is None:
        return progress
    first = rule.next_after(progress.settled_until)
    if first is None or first == progress.next_at:
        return progress
    second = rule.next_after(first)
    if second is None or abs(first - progress.next_at) <= abs(second - progress.next_at):
        return progress._replace(next_at=first)
    # The time zone's rules have changed, and the run that already took place now appears to be due at `first`. Skip
    # that time, so that the job does not run twice.
    return progress._replace(settled_until=first, next_at=second) if first <= now else progress


def plan_firings(schedule: Schedule, progress: ScheduleProgress, facts: ScheduleFacts) -> FiringPlan:
    """Decide which due times of the schedule get a job now.

    Raises UsageError if this host does not know its time zone.
    """
    if schedule.mode is Mode.CONTINUOUS:
        return _plan_continuous(schedule, progress, facts)
    fire, missed, following = _find_due_times(schedule, progress, facts)
    pending = progress.pending_at
    if pending is not None and pending not in facts.taken.union(fire):
        # A newer due time replaces the one that still waits for its job. Count the replaced time as missed only if it
        # is in the past. If the clock was set back, that time will come again.
        missed += bool(fire) and pending <= facts.now
        fire = fire or (pending,)
    # A schedule that depends on other schedules runs only once after they have succeeded. So keep only its newest due
    # time.
    if schedule.depends_on and fire:
        missed, fire = missed + len(fire) - 1, fire[-1:]
    advanced = progress._replace(settled_until=facts.now, next_at=following, pending_at=None, missed=missed)
    if not fire:
        return FiringPlan((), missed, (), advanced)
    if facts.unmet:
        return FiringPlan((), missed, (), advanced._replace(pending_at=fire[-1]))
    late_us = 0 if progress.next_at is None else facts.now - progress.next_at
    return _apply_overlap_policy(schedule, fire, advanced, facts, catching_up=late_us > ON_TIME_US)


def is_due(schedule: Schedule, at: int) -> bool:
    """Return whether `at` is one of the schedule's due times."""
    return schedule.rule is not None and schedule.rule.next_after(at - 1) == at


def plan_backfill(schedule: Schedule, start_at: int, end_at: int, taken: Collection[int], limit: int) -> BackfillPlan:
    """Choose the past due times of a schedule that have no job yet and should get one now.

    At most `limit` times are chosen, from `start_at` up to but excluding `end_at`. `taken` holds the times that already
    have a job.
    """
    to_fire: list[int] = []
    already_run = 0
    at = start_at - 1
    for _ in range(MAX_BACKFILL_SCAN):
        following = None if schedule.rule is None else schedule.rule.next_after(at)
        if following is None or following >= end_at:
            return BackfillPlan(tuple(to_fire), already_run, None)
        if following in taken:
            already_run += 1
        elif len(to_fire) == limit:
            return BackfillPlan(tuple(to_fire), already_run, following)
        else:
            to_fire.append(following)
        at = following
    return BackfillPlan(tuple(to_fire), already_run, at + 1)


def _find_due_times(
    schedule: Schedule, progress: ScheduleProgress, facts: ScheduleFacts
) -> tuple[tuple[int, ...], int, int | None]:
    """Return the due times to create jobs for, the number of missed due times so far, and the next due time."""
    if schedule.rule is None:
        return (), progress.missed, None
    # If the clock was set back, due times that were already handled come again. Skip the ones that already have a job
    # (`facts.taken`).
    due = schedule.rule.due(min(progress.settled_until, facts.now), facts.now)
    fire = tuple(at for at in due.fire if at not in facts.taken)
    others = facts.taken.difference(due.fire, (progress.pending_at,))
    left_out = sum(1 for at in others if at <= facts.now and is_due(schedule, at))
    missed = max(0, progress.missed - _count_recurring_misses(schedule.rule, progress, facts))
    return fire, missed + max(0, due.missed - left_out), due.next


def _count_recurring_misses(rule: Recurrence, progress: ScheduleProgress, facts: ScheduleFacts) -> int:
    """Count the schedule's missed runs that are in the future again, because the clock was set back.

    These runs may still take place, so they should no longer count as missed.
    """
    since = max(facts.now, progress.previous_at or 0)
    until = progress.settled_until
    if since >= until:
        return 0
    recurring = rule.due(since, until)
    known = facts.taken | ({progress.pending_at} if progress.pending_at is not None else set[int]())
    accounted_for = sum(1 for at in known if since < at <= until and rule.next_after(at - 1) == at)
    return len(recurring.fire) + recurring.missed - accounted_for


def _apply_overlap_policy(
    schedule: Schedule, fire: tuple[int, ...], advanced: ScheduleProgress, facts: ScheduleFacts, *, catching_up: bool
) -> FiringPlan:
    """Decide which of the due times in `fire` get a job, given the schedule's policy for overlapping runs.

    The other due times are skipped. `catching_up` means that the times are overdue, because no worker checked the
    schedule in time. In that case their jobs are created even if an earlier run is unfinished, and they wait for that
    run.
    """
    allowed = len(fire)
    because = OVERLAP
    if facts.closed:
        allowed = 0
        because = CLOSED
    # The overlap policy applies only while an earlier run is unfinished. Otherwise every due time gets a job.
    elif facts.live and schedule.overlap != "allow":
        may_queue = len(fire) if catching_up else int(schedule.overlap == "queue")
        allowed = max(0, 1 + may_queue - facts.live)
    fired = fire[:allowed]
    skipped = fire[allowed:]
    missed = advanced.missed
    if fired:
        advanced = advanced._replace(previous_at=fired[-1], missed=0)
    advanced = advanced._replace(missed=advanced.missed + len(skipped))
    return FiringPlan(fired, missed, tuple(SkippedFiring(at, because) for at in skipped), advanced)


def _plan_continuous(schedule: Schedule, progress: ScheduleProgress, facts: ScheduleFacts) -> FiringPlan:
    """Plan enough new jobs to bring an always-running schedule up to `replicas` concurrent runs.

    If the schedule had too few runs, also plan to check it again soon. That check is planned even if the queue
    currently refuses new jobs.
    """
    lacking = max(0, schedule.replicas - facts.live)
    fire: tuple[int, ...] = ()
    if not facts.closed:
        start = max(facts.now, (progress.previous_at or 0) + 1, max(facts.taken, default=0) + 1)
        fire = tuple(range(start, start + lacking))
    next_check_at = facts.now + RECHECK_DELAY_US if lacking else None
    previous = fire[-1] if fire else progress.previous_at
    return FiringPlan(
        fire, 0, (), progress._replace(settled_until=facts.now, next_at=next_check_at, previous_at=previous)
    )
