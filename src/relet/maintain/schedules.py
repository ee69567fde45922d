"""Enqueue the jobs of periodic tasks when they are due, as Celery beat does.

Every worker does this in the background, and the first one to notice a due schedule creates its job. A schedule that is
declared in code is called a "routine".
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from relet.formats.moment import from_at
from relet.job.stored_texts import QUEUE_CLOSED
from relet.maintain.pending_check import SOON_US
from relet.maintain.protocol import BATCH_PAUSE_US, MAX_BATCHES, NotifyWork
from relet.runtime.clock import SECOND, Ids
from relet.runtime.events import Emitter
from relet.store.port.isolation import Selection
from relet.store.port.pending_work import PendingWork
from relet.store.port.store import Store
from relet.store.port.values import DeclareResult, FiringRound, Passes, uuid_of

BATCH = 100


class FireSchedules(msgspec.Struct):
    """Create the jobs of schedules that are due. If one will be due soon, run again at exactly that time."""

    name = "fire"
    every_us = SECOND
    runs_when = PendingWork.SCHEDULES

    ids: Ids
    notify_work: NotifyWork
    emit: Emitter
    fired_once: set[str] | None = None
    """For a `--burst` worker, the names of the schedules that have already created a job. Otherwise None.

    A `--burst` worker exits when it runs out of work, so it lets each schedule create only one job.
    """
    _unreadable: frozenset[str] = frozenset()

    def run(self, store: Store) -> int | None:
        due = store.next_firing()
        if due is None:
            return None
        due_in_us = due - store.now()
        if due_in_us > 0:
            return None if due_in_us > SOON_US else min(due_in_us, self.every_us)
        unreadable: set[str] = set()
        still_due = set(self.fired_once or ())
        for _ in range(MAX_BATCHES):
            result = store.fire_due(self.ids.jobs, BATCH, still_due)
            self._report(result)
            unreadable |= {schedule for schedule, _ in result.unreadable}
            still_due |= set(result.left)
            if self.fired_once is not None:
                self.fired_once.update(firing.schedule for firing in result.fired)
            if result.looked < BATCH:
                break
        self._unreadable = frozenset(unreadable)
        return None

    def _report(self, result: FiringRound) -> None:
        if result.fired:
            self.notify_work(again=False)
        for schedule, due_at, job_id in result.fired:
            when = from_at(due_at).isoformat()
            job = str(uuid_of(job_id))
            self.emit("schedule.fired", schedule=schedule, due_at=when, job=job)
        self._report_skipped(result)
        for schedule, error in result.unreadable:
            if schedule not in self._unreadable:
                self.emit("schedule.unreadable", schedule=schedule, error=error)
        for schedule, reason in result.disabled:
            self.emit("schedule.disabled", schedule=schedule, reason=reason)
        for schedule in result.recovered:
            self.emit("schedule.recovered", schedule=schedule)

    def _report_skipped(self, result: FiringRound) -> None:
        """Emit one event per schedule and reason, with the number of skipped runs and the earliest due time."""
        grouped: dict[tuple[str, str], list[int]] = {}
        for schedule, due_at, reason in result.passed:
            grouped.setdefault((schedule, reason), []).append(due_at)
        for (schedule, reason), times in grouped.items():
            event = "schedule.shut_out" if reason == QUEUE_CLOSED else "schedule.passed"
            first = from_at(min(times)).isoformat()
            self.emit(event, schedule=schedule, due_at=first, count=len(times), reason=reason)


class RenameWaitingRuns(msgspec.Struct):
    """Give the waiting runs of a routine its new task name, after a deploy has moved its function.

    An old worker may hand a run back long after this worker has started, so the check is repeated until no run has an
    old name.
    """

    name = "rename waiting runs"
    every_us = 10 * SECOND
    runs_when = PendingWork.SCHEDULES

    notify_work: NotifyWork

    def run(self, store: Store) -> int | None:
        renamed, left = store.rename_waiting_runs(BATCH)
        if renamed:
            self.notify_work(again=True)
            return BATCH_PAUSE_US
        return 2 * SECOND if left else None


class RecordPasses(msgspec.Struct):
    """Record in the store how many times this worker's continuous tasks have run successfully.

    A continuous task calls its function in an endless loop, and each call is a "pass". Its job does not finish between
    calls, so these successes would otherwise be invisible.
    """

    name = "record continuous passes"
    every_us = 2 * SECOND

    unrecorded: Callable[[], Sequence[Passes]]
    mark_recorded: Callable[[Sequence[Passes]], None]

    def run(self, store: Store) -> int | None:
        passes = self.unrecorded()
        if passes:
            store.isolation.batch("passes of routines", partial(self._write, store, passes))
        return None

    def _write(self, store: Store, passes: Sequence[Passes], selection: Selection) -> None:
        if chosen := selection.take(passes, "job", lambda count: count.job_id):
            self.mark_recorded(store.record_passes(chosen))


class TrimContinuousRuns(msgspec.Struct):
    """Cancel the jobs of continuous schedules that are no longer wanted.

    Such a job calls its function in an endless loop, so it would otherwise run forever. It is no longer wanted if its
    schedule is disabled, paused, dormant or deleted, or now asks for fewer jobs, or if its budget is used up.
    """

    name = "trim continuous runs"
    every_us = 2 * SECOND
    runs_when = PendingWork.CONTINUOUS

    grace_us: int
    emit: Emitter

    def run(self, store: Store) -> int | None:
        for surplus in store.trim_schedules(self.grace_us):
            self.emit(
                "schedule.trimmed", schedule=surplus.schedule, job=str(uuid_of(surplus.job_id)), reason=surplus.reason
            )
        return None


def report_declared_schedules(declared: DeclareResult, emit: Emitter) -> None:
    """Emit an event for each schedule in the app's code that was refused, overwrote another app's, or changed `enabled`."""
    for name, is_enabled in declared.switched:
        emit("schedule.switched", schedule=name, state="enabled" if is_enabled else "disabled")
    for name in declared.left_disabled:
        emit("schedule.left_disabled", schedule=name)
    for name, refusal in declared.refused:
        emit("schedule.refused", schedule=name, error=refusal)
    for routine in declared.taken:
        emit("schedule.taken", schedule=routine.schedule, task=routine.task, before=routine.before, by=routine.by)
