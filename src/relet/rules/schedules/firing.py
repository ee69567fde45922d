"""Decide for which of its due times a schedule creates a job, and when to check the schedule again.

The code calls creating such a job "firing". A worker locks the schedule while checking it, so two workers never check
it at once. Each due time gets at most one job, even if the clock jumps, because the database refuses a second job for
the same time. This module does no I/O.
"""

from collections.abc import Collection
from typing import NamedTuple

import msgspec

from relet.job.stored_texts import QUEUE_CLOSED
from relet.rules.schedules.recurrence import ON_TIME_US, Recurrence
from relet.rules.schedules.schedule import Mode, Schedule
from relet.runtime.clock import SECOND

RECHECK_DELAY_US = SECOND
"""How soon a continuous task is checked again. The delay prevents a busy loop if its jobs end immediately."""


MAX_BACKFILL_SCAN = 10_000
"""The maximum number of past scheduled times that one backfill call checks for missed runs."""


class ScheduleProgress(NamedTuple):
    """A schedule's stored progress: which of its due times have been handled, and when to check it next."""

    settled_until: int
    """The schedule has run or skipped all of its due times up to and including this time."""
    next_at: int | None
    """The time at which a worker should next check whether the schedule is due, or None if no check is planned."""
    pending_at: int | None = None
    """The scheduled time of the latest run that is due, but is waiting for other schedules to succeed first."""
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
    """The due times that already have a job, because a user has backfilled them or the clock was set back."""


class FiringPlan(NamedTuple):
    """The decision on which of a schedule's due runs to enqueue and which to skip, plus the schedule's new state."""

    fire: tuple[int, ...]
    """The due times to create a job for, in ascending order."""
    missed: int
    """The number of scheduled runs that were missed between the schedule's previous job and the next one."""
    passed: tuple[SkippedFiring, ...]
    progress: ScheduleProgress


class BackfillPlan(msgspec.Struct, frozen=True):
    """The past due times that a backfill will create jobs for."""

    fire: tuple[int, ...]
    """The due times to create a job for, in ascending order."""
    had: int
    """The number of past due times that the backfill skipped because they already had a job."""
    next_at: int | None
    """The time from which to continue the backfill, or None if it is complete."""


OVERLAP = "the previous run had not finished"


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
    """Return the state to store for a schedule that restarts at `now`, without making up for any earlier runs."""
    advanced = initial_progress(schedule, now)
    return advanced if schedule.rule is None else ScheduleProgress(now, schedule.rule.next_after(now))


def progress_after_change(
    before: Schedule, progress: ScheduleProgress, schedule: Schedule, now: int
) -> ScheduleProgress:
    """Return the progress of a schedule whose definition has changed from `before` to `schedule`.

    If the due times have changed, the new ones apply from `now` on. Of the runs that were overdue at the change, only
    the latest still gets a job, which uses the new definition. The earlier ones count as missed.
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
    # A change to the time zone's rules has moved an earlier run to the time `first`.
    # That run has already happened, so do not repeat it.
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
        # An earlier run has not started yet, because it waits for other schedules to succeed.
        # If a new run is due, it replaces that run.
        # The replaced run counts as missed, unless a clock change has put its due time in the future.
        missed += bool(fire) and pending <= facts.now
        fire = fire or (pending,)
    # If schedule B depends on schedule A, each success of A allows only one run of B.
    # If several runs of B are due, keep the latest and count the rest as missed.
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
    """Return (the scheduled times that need a job now, the total number of missed runs, the next scheduled time)."""
    if schedule.rule is None:
        return (), progress.missed, None
    # Skip scheduled times that already have a job. They come up a second time if the clock was set back.
    due = schedule.rule.due(min(progress.settled_until, facts.now), facts.now)
    fire = tuple(at for at in due.fire if at not in facts.taken)
    others = facts.taken.difference(due.fire, (progress.pending_at,))
    left_out = sum(1 for at in others if at <= facts.now and is_due(schedule, at))
    missed = max(0, progress.missed - _count_misses_in_future(schedule.rule, progress, facts))
    return fire, missed + max(0, due.missed - left_out), due.next


def _count_misses_in_future(rule: Recurrence, progress: ScheduleProgress, facts: ScheduleFacts) -> int:
    """Count the missed runs whose times are now in the future, because the clock was set back.

    The schedule may still start these runs, so they should no longer count as missed.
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
    """Decide by the option `overlap` which due times in `fire` are skipped because an earlier run is unfinished.

    `catching_up` means that the runs are overdue, because no worker checked the schedule in time. Overdue runs may wait
    for the unfinished run, even with `overlap="skip"`.
    """
    allowed = len(fire)
    because = OVERLAP
    if facts.closed:
        allowed = 0
        because = QUEUE_CLOSED
    # An earlier job of this schedule is unfinished, so its `overlap` option decides how many new jobs it may create.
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
    """Plan new jobs for an always-running task (`continuous=True`) that has fewer than `schedule.replicas` jobs.

    If any jobs are missing, the schedule is checked again a second later. No jobs are planned while the task's queue is
    closed to new jobs.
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
