"""Manage the jobs of continuous schedules, which keep a task running all the time.

Such a job runs its task over and over, and never ends by itself. Each successful iteration (a "pass") is recorded while
the job runs. The job is cancelled when its schedule changes, or when its budget is used up.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import groupby
from typing import NamedTuple

from relet.formats.ids import id_text
from relet.job.job import options_of
from relet.job.stored_texts import AUTOMATIC
from relet.rules.schedules.schedule import Mode, Schedule
from relet.store.db.contention import retry_transient
from relet.store.db.db_connection import Tx, run_script
from relet.store.dependencies.deferred_ends import update_schedule
from relet.store.jobs.control import ControlMethods
from relet.store.limits.budgets import budget_stopping_limits, budget_stopping_queue
from relet.store.port.isolation import Selection
from relet.store.port.rows import ScheduleRow
from relet.store.port.values import Passes, SurplusRun
from relet.store.schedules.reading import read_schedule_rows, with_dormancy


class _Run(NamedTuple):
    """A job that a continuous schedule has started, and that is not being cancelled. It repeats its task endlessly.

    The fields are the job's own, so they differ from the schedule's if the schedule has been edited since.
    """

    schedule: str
    job_id: bytes
    task: str
    queue: str
    args: str
    priority: int
    options: str | None
    is_running: bool

    def matches(self, schedule: Schedule) -> bool:
        """Return whether this job still has the same task, queue, arguments and priority as its schedule."""
        return (self.task, self.queue, self.args, self.priority) == (
            schedule.task,
            schedule.queue,
            schedule.args,
            schedule.priority,
        )


class ContinuousScheduleMethods(ControlMethods):
    """The store methods for continuous schedules."""

    @retry_transient
    def record_passes(self, passes: Sequence[Passes]) -> list[Passes]:
        """Count each pass as a success of its schedule, and reset its job's failure counters.

        Jobs whose run has ended in the meantime are skipped. Returns the reports that are dealt with. Repeat the others
        later, because another transaction is saving their schedule.

        To avoid deadlocks, this locks jobs first and schedules second, like the transaction that finishes a job.
        """
        counters = [
            {"job_id": report.job_id, "session_id": report.session_id, "epoch": report.epoch}
            for report in sorted(passes, key=lambda report: report.job_id)
        ]
        done: list[Passes] = []
        with self._db.write() as tx:
            tx.many("pass_reset_counters", counters)
            for report in sorted(passes, key=lambda report: report.schedule):
                if run_script(tx, update_schedule(report.schedule)):
                    tx.run("pass_record", schedule=report.schedule, job_id=report.job_id, n=report.passes)
                    done.append(report)
        return done

    def trim_schedules(self, grace_us: int) -> list[SurplusRun]:
        """Cancel the endlessly looping jobs (`continuous=True`) that their schedules no longer need, and return them.

        A job is no longer needed if its schedule was disabled, paused, deleted or redefined, is dormant, or now asks
        for fewer copies.

        Each job is cancelled in its own transaction. It is harmless if another worker cancels the same job too.
        """
        surplus = [run for batch in self.isolation.batch("continuous schedules", self._find_surplus) for run in batch]
        run_one = self.isolation.run_one
        return [
            run
            for run in surplus
            if run_one(f"job {id_text(run.job_id)}", partial(self._cancel_surplus, run, grace_us))
        ]

    def _find_surplus(self, selection: Selection) -> list[SurplusRun]:
        with self._db.read() as tx:
            runs = [_Run(*row) for row in selection.take(tx.all("firing_open_continuous"), "schedule")]
            stored = read_schedule_rows(tx, {run.schedule for run in runs}) if runs else []
            rows = {row.definition.name: row for row in with_dormancy(tx, stored)}
            grouped = groupby(runs, key=lambda run: run.schedule)
            surplus = [each for name, its_runs in grouped for each in _surplus_of(name, rows.get(name), list(its_runs))]
            taken = {each.job_id for each in surplus}
            return [*surplus, *_over_budget(tx, [run for run in runs if run.job_id not in taken])]

    def _cancel_surplus(self, surplus: SurplusRun, grace_us: int) -> bool:
        self.cancel(surplus.job_id, surplus.reason, AUTOMATIC, grace_us)
        return True


def _over_budget(tx: Tx, runs: Sequence[_Run]) -> Iterator[SurplusRun]:
    """Yield the jobs that would go on spending although their budget is exhausted.

    A budget lets other running jobs finish, but these would go on spending forever. Their replacements wait until the
    budget lets them start.
    """
    for run in runs:
        if run.is_running:
            name = budget_stopping_queue(tx, run.queue) or budget_stopping_limits(tx, options_of(run.options))
        else:
            # A pause keeps the job from starting, but a closed queue still runs the jobs that it already has.
            name = budget_stopping_queue(tx, run.queue, only="reject")
        if name:
            yield SurplusRun(run.schedule, run.job_id, f"budget {name!r} is used up")


def _surplus_of(name: str, row: ScheduleRow | None, runs: Sequence[_Run]) -> Iterator[SurplusRun]:
    """Yield the jobs to cancel for a schedule that keeps a fixed number of copies of a task running.

    `runs` is sorted oldest first. If there are too many copies, the newest are cancelled.
    """
    reason = _stop_reason(name, row)
    if row is None or reason:
        yield from (SurplusRun(name, run.job_id, reason) for run in runs)
        return
    # A newer version of Relet wrote this schedule, so leave its jobs to the workers of that version.
    if row.unreadable:
        return
    schedule = row.definition
    kept = 0
    for run in runs:
        if not run.matches(schedule):
            yield SurplusRun(name, run.job_id, f"{schedule.kind} {name!r} has a new definition")
        elif kept == schedule.replicas:
            yield SurplusRun(name, run.job_id, f"{schedule.kind} {name!r} allows only {schedule.replicas} at once")
        else:
            kept += 1


def _stop_reason(name: str, row: ScheduleRow | None) -> str:
    """Return why all jobs of this schedule must be stopped, or "" if they may keep running."""
    if row is None:
        return f"schedule {name!r} was deleted"
    kind = row.definition.kind
    if row.disabled_at is not None and not row.recovers:
        return f"{kind} {name!r} was disabled by {row.disabled_by}: {row.disable_reason or 'no reason given'}"
    if row.paused_at is not None:
        return f"{kind} {name!r} was paused by {row.paused_by}: {row.pause_reason or 'no reason given'}"
    if row.dormant:
        return f"{kind} {name!r} is dormant: no worker of its queue declares it"
    if not row.unreadable and row.definition.mode is not Mode.CONTINUOUS:
        return f"{kind} {name!r} is no longer continuous"
    return ""
