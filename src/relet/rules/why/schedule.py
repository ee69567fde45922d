"""Explain why a schedule or a routine (a schedule declared in code) is not running. The decisive reason comes first.

`ScheduleSituation` holds the facts about the schedule, its queue and the workers, read in one snapshot of the store.
All times are microseconds since the Unix epoch. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from shlex import quote
from typing import NamedTuple
from uuid import UUID

import msgspec

from relet.errors import UsageError
from relet.formats.duration import format_us
from relet.formats.textsafe import one_line
from relet.job.stored_texts import AUTOMATIC
from relet.rules.costs.budget import is_by_budget, resume_advice
from relet.rules.limits.limits import QueueLimit
from relet.rules.monitoring.run_conditions import Closed, LiveWorker, Pause
from relet.rules.schedules.firing import ScheduleProgress
from relet.rules.schedules.schedule import Mode, Schedule
from relet.rules.why.capability import Lack, shortfall_of
from relet.rules.why.limited import (
    LimitWait,
    TrippedBreaker,
    explain_breakers,
    explain_keyed_limit,
    explain_queue_limit,
)
from relet.rules.why.words import WorkerKind, ago, format_time, in_parentheses, listed, no_worker_on, worker_to_start


class ScheduleDependency(msgspec.Struct, frozen=True):
    """Another schedule that this one depends on and is waiting for."""

    name: str
    state: str
    """One of running, disabled, paused, dormant, waiting, idle or unreadable. Empty if it is not in the store."""


class LastFiring(NamedTuple):
    """The result of the last time that a schedule was due or was triggered manually."""

    due_at: int
    job_id: bytes | None
    cause: str
    outcome: str | None


class ScheduleSituation(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a schedule, and all conditions that decide whether it runs now."""

    schedule: Schedule
    now: int
    progress: ScheduleProgress
    worker_kind: WorkerKind = WorkerKind.RELET
    store: str = ""
    """The store's URL, without secrets."""
    unreadable: str = ""
    dormant: bool = False
    disabled: Pause | None = None
    trial_at: int | None = None
    """If failures have disabled the schedule, the time at which it is retried automatically. Otherwise None."""
    paused: Pause | None = None
    failures: int = 0
    """The number of consecutive runs that became dead letters."""
    error: str = ""
    """The error of the schedule's most recent run that failed permanently."""
    live: tuple[tuple[bytes, str], ...] = ()
    """The job id and the state of each unfinished run."""
    making_up: int = 0
    """The number of unfinished runs that were created by a backfill, to make up for past due times."""
    needed: tuple[ScheduleDependency, ...] = ()
    """The schedules that this schedule is waiting for.

    It depends on them, and they have not succeeded since it last created a job.
    """
    last: LastFiring | None = None
    queue_paused: Pause | None = None
    queue_closed: Closed | None = None
    limit: QueueLimit | None = None
    """The limits of the schedule's queue and their current usage."""
    lines: tuple[tuple[bytes, LimitWait], ...] = ()
    """The schedule's jobs that wait for a named concurrency or rate limit, as (job id, state of the limit).

    This includes jobs that wait for another schedule to finish, because the option `blocks` is implemented as such a
    limit.
    """
    workers: tuple[LiveWorker, ...] = ()
    breakers: tuple[TrippedBreaker, ...] = ()
    """The open and half-open circuit breakers of the schedule's task and queue."""

    @property
    def continuous(self) -> bool:
        return self.schedule.mode is Mode.CONTINUOUS

    @property
    def title(self) -> str:
        """The schedule's kind and name, capitalized to start a sentence, such as "Routine fetch-data"."""
        return f"{self.schedule.kind.capitalize()} {one_line(self.schedule.name)}"

    def command(self, subcommand: str) -> str:
        """Return the command line that applies `subcommand` to this schedule."""
        return f"relet {self.schedule.kind}s {subcommand} {quote(self.schedule.name)}"


def explain_schedule(situation: ScheduleSituation) -> list[str]:
    """Return sentences that explain whether the schedule is running, why not, and when it will.

    The list is never empty.
    """
    stopped = [*_explain_stopped(situation)]
    if situation.unreadable or situation.dormant or situation.disabled is not None:
        return [*stopped, *_explain_unfinished_runs(situation), *_explain_skipped(situation)]
    blockers = [
        *stopped,
        *_explain_no_workers(situation),
        *_explain_dependencies(situation),
        *_explain_closed_queue(situation),
        *_explain_unfinished_runs(situation),
        *_explain_blocked_jobs(situation),
    ]
    when = [] if situation.paused is not None else [*_explain_next_run(situation)]
    return [*blockers, *when, *_explain_skipped(situation), *_explain_failures(situation)]


# ── unreadable, dormant, disabled or paused schedules ──
def _effect_of_disabling(situation: ScheduleSituation) -> str:
    if situation.trial_at is None:
        return "it does not run, not even when triggered"
    action = "can be triggered again" if situation.schedule.mode is Mode.TRIGGERED else "tries again"
    when = "now" if situation.trial_at <= situation.now else f"at {format_time(situation.trial_at)}"
    return f"it {action} {when}, and resumes when a run succeeds"


def _explain_stopped(situation: ScheduleSituation) -> Iterator[str]:
    if situation.unreadable:
        yield (
            f"{situation.title} was written by a newer version, and only workers of that version can fire it: "
            f"{one_line(situation.unreadable)} Start such a worker, or one whose code declares it again."
        )
    if situation.dormant:
        yield (
            f"{situation.title} is dormant and creates no jobs: no worker of queue "
            f"{one_line(situation.schedule.queue)} declares it. It goes on when such a worker starts. If you have "
            f"removed it from the code, delete it: {situation.command('delete')}"
        )
    if situation.disabled is not None:
        by_failures = situation.disabled.by == AUTOMATIC and situation.error
        reason = (
            f"{situation.disabled.reason}; the last one: {situation.error}"
            if by_failures
            else situation.disabled.reason
        )
        yield (
            f"{situation.title} is disabled "
            f"{_by_whom_and_since(situation, situation.disabled)}{in_parentheses(reason)}: "
            f"{_effect_of_disabling(situation)}. "
            f"Enable it: {situation.command('enable')}"
        )
    if situation.paused is not None:
        effect = "it does not run" if situation.continuous else "it does not run on schedule, but can be triggered"
        since = f"{_by_whom_and_since(situation, situation.paused)}{in_parentheses(situation.paused.reason)}"
        yield f"{situation.title} is paused {since}: {effect}. Resume it: {situation.command('resume')}"


def _by_whom_and_since(situation: ScheduleSituation, pause: Pause) -> str:
    return f"by {one_line(pause.by or 'an unknown user')} since {format_time(pause.at)}, {ago(situation.now, pause.at)}"


def _explain_no_workers(situation: ScheduleSituation) -> Iterator[str]:
    if not situation.workers:
        start = worker_to_start(situation.worker_kind, situation.schedule.queue, situation.schedule.task)
        name = one_line(situation.schedule.name)
        yield f"{no_worker_on(situation.store)} to fire {name} or run its jobs. Start one: {start}"


# ── dependencies and unfinished runs ──
def _explain_dependencies(situation: ScheduleSituation) -> Iterator[str]:
    if not situation.needed:
        return
    pending = situation.progress.pending_at
    since = f"has been due since {format_time(pending)} and waits for" if pending is not None else "will wait for"
    first = situation.needed[0]
    each = "it" if len(situation.needed) == 1 else "each"
    yield (
        f"{situation.title} {since} {listed([_describe_dependency(needed) for needed in situation.needed])}: "
        f"{each} must succeed once after "
        f"{one_line(situation.schedule.name)} last fired. See why: relet why {quote(first.name)}"
    )


def _describe_dependency(needed: ScheduleDependency) -> str:
    return f"{one_line(needed.name)} ({needed.state or 'not in the store: no worker has declared it'})"


def _explain_closed_queue(situation: ScheduleSituation) -> Iterator[str]:
    if situation.queue_closed is not None:
        effect = "no new run is created" if situation.continuous else "due times are skipped"
        yield (
            f"Queue {one_line(situation.schedule.queue)} was closed by "
            f"{one_line(situation.queue_closed.by or 'an unknown user')} "
            f"{ago(situation.now, situation.queue_closed.at)}{in_parentheses(situation.queue_closed.reason)}: "
            f"{effect} until it is open. "
            f"{resume_advice('Open it', situation.schedule.queue, situation.queue_closed.by)}"
        )


def _explain_unfinished_runs(situation: ScheduleSituation) -> Iterator[str]:
    """Describe the schedule's unfinished runs, and what happens if the schedule is due again before they finish."""
    if not situation.live:
        return
    runs = listed([f"{UUID(bytes=job_id)} ({state})" for job_id, state in situation.live])
    command = f"relet why {UUID(bytes=situation.live[0][0])}"
    if _is_looping(situation):
        yield f"{situation.title} runs continuously; currently: {runs}. See its progress: {command}"
        return
    count = "1 run has" if len(situation.live) == 1 else f"{len(situation.live)} runs have"
    yield f"{count} not finished: {runs}{_overlap_clause(situation)}. See why: {command}"


def _is_looping(situation: ScheduleSituation) -> bool:
    """Return whether a continuous schedule has a running job, and is neither paused nor disabled."""
    return (
        situation.continuous
        and situation.disabled is None
        and situation.paused is None
        and any(state == "running" for _, state in situation.live)
    )


def _overlap_clause(situation: ScheduleSituation) -> str:
    schedule = situation.schedule
    if situation.continuous or schedule.overlap == "allow":
        return ""
    if situation.making_up == len(situation.live):
        return "; these are backfills, and a run that is due now waits behind them"
    if schedule.overlap == "queue":
        return "; one due time waits behind it, further ones are skipped (overlap: queue)"
    return "; due times are skipped until it finishes (overlap: skip)"


# ── queues, limits and workers ──
def _effect_of_queue_pause(situation: ScheduleSituation, pause: Pause) -> str:
    if _is_looping(situation) and not is_by_budget(pause.by):
        return f"no new job starts, but the running loop continues. Stop it: {situation.command('pause')}"
    return f"jobs are created but do not run. {resume_advice('Resume it', situation.schedule.queue, pause.by)}"


def _explain_blocked_jobs(situation: ScheduleSituation) -> Iterator[str]:
    queue = situation.schedule.queue
    if situation.queue_paused is not None:
        yield (
            f"Queue {one_line(queue)} is paused "
            f"{_by_whom_and_since(situation, situation.queue_paused)}{in_parentheses(situation.queue_paused.reason)}: "
            f"{_effect_of_queue_pause(situation, situation.queue_paused)}"
        )
    for job_id, line in situation.lines:
        yield f"Run {UUID(bytes=job_id)}: {explain_keyed_limit(line, situation.now)}"
    yield from explain_breakers(situation.breakers, situation.now)
    schedule = situation.schedule
    if situation.limit is not None:
        able = [worker for worker in situation.workers if worker.can_run(schedule.task, queue, schedule.needs)]
        yield from explain_queue_limit(
            queue, situation.limit, situation.now, {worker.name: worker.of_queue for worker in able if not worker.verb}
        )
    if cause := explain_no_capable_worker(schedule, situation.workers):
        yield f"{cause} Start one that does: {worker_to_start(situation.worker_kind, queue, schedule.task)}"


def explain_no_capable_worker(schedule: Schedule, workers: Sequence[LiveWorker]) -> str:
    """Explain why none of these workers can run the schedule's jobs. Return "" if one can, or if there are none."""
    shortfall = shortfall_of(workers, schedule.task, schedule.queue, schedule.needs)
    if shortfall is None or not workers:
        return ""
    if shortfall.lack is Lack.TASK:
        what = f"of queue {one_line(schedule.queue)} knows task {one_line(schedule.task)}"
    else:
        what = shortfall if shortfall.lack is Lack.QUEUE else f"that knows its task {shortfall}"
    names = listed(sorted({one_line(worker.name) for worker in workers}))
    return f"No live worker {what} (alive: {names}): jobs are created but do not run."


# ── the next due time ──
def _explain_next_run(situation: ScheduleSituation) -> Iterator[str]:
    schedule = situation.schedule
    next_at = situation.progress.next_at
    if schedule.mode is Mode.TRIGGERED:
        yield (
            f"{situation.title} has no due times: it runs only when triggered. Run it now: "
            f"{situation.command('trigger')}"
        )
    elif schedule.mode is Mode.CONTINUOUS:
        if not situation.live and situation.queue_closed is None:
            yield f"{situation.title} is continuous: any live worker creates its next run within a second."
    elif (zone_error := _time_zone_error(schedule)) is not None:
        yield (
            f"This host cannot compute the due times of {one_line(schedule.name)}, and leaves it to other hosts: "
            f"{zone_error} Install time zone data (tzdata) on the hosts of your workers."
        )
    elif next_at is None:
        yield f"{situation.title} has no future due time ({_describe_rule(schedule)}). Change its rule."
    elif next_at <= situation.now:
        outlook = (
            "any live worker fires it within a second" if situation.workers else "it is checked when a worker starts"
        )
        yield f"{situation.title} was due at {format_time(next_at)}, {ago(situation.now, next_at)}: {outlook}."
    else:
        late = (
            f", started up to {format_us(schedule.rule.jitter_us)} later"
            if schedule.rule and schedule.rule.jitter_us
            else ""
        )
        yield (
            f"{situation.title} is due next at {format_time(next_at)}, in {format_us(next_at - situation.now)} "
            f"({_describe_rule(schedule)}{late})."
        )


def _time_zone_error(schedule: Schedule) -> str | None:
    try:
        if schedule.rule is not None:
            schedule.rule.next_after(0)
    except UsageError as error:
        return str(error)
    return None


def _describe_rule(schedule: Schedule) -> str:
    return schedule.rule.describe() if schedule.rule is not None else "its rule"


# ── recent history ──
def _explain_skipped(situation: ScheduleSituation) -> Iterator[str]:
    if situation.last is not None and situation.last.job_id is None:
        yield (
            f"Its last due time, {format_time(situation.last.due_at)}, was skipped: {one_line(situation.last.cause)}. "
            f"See its history: {situation.command('history')}"
        )


def _explain_failures(situation: ScheduleSituation) -> Iterator[str]:
    if situation.failures and situation.disabled is None:
        most = situation.schedule.max_failures
        last = "Its last run is dead" if situation.failures == 1 else f"Its last {situation.failures:,} runs are dead"
        then = "" if most is None else f"; {most} in a row disable it"
        yield f"{last}{in_parentheses(situation.error)}{then}. See them: {situation.command('history')}"
