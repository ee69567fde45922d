"""Keep what the test knows from its own steps, and judge each start and each end of a job by it.

The model does not predict which job runs next. It knows what was promised, and forgets a promise when an operator or
another call may have changed it.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from math import inf
from uuid import UUID

from relet import State
from relet.clock import ManualClock
from relet.records import JobInfo
from tests.combinations.calls import HANDLERS, Spec, nested_in, unique_key_of
from tests.support.units import SECOND


class Violation(AssertionError):
    """An invariant does not hold."""


@dataclass
class KnownJob:
    """One job. `info` is its state when the jobs were last listed."""

    name: str
    info: JobInfo
    spec: Spec
    """The call that created the job, or that created its original. It is empty for an undo job or a handler."""
    position: int
    """The number of jobs that were enqueued before it."""
    not_before: float = -inf
    expires_at: float = inf
    deadline_at: float = inf
    parents: list[UUID] = field(default_factory=list[UUID])
    is_copy: bool = False
    is_nested: bool = False
    """Whether a flow enqueued the job."""
    has_started: bool = False
    was_dead: bool = False
    open_run_args: object = None
    """With `at_most_once`, the arguments of a run that has begun and has not come to its own end."""
    may_repeat: bool = False
    """Whether a request has named the job since it was last dead."""
    was_restored: bool = False
    may_be_merged: bool = False
    """Whether another call had the job's unique key, and so may have changed its options and parents."""
    left_line: bool = False
    """Whether an operator released the job from its line."""
    may_be_cancelled: bool = False
    must_not_start: bool = False
    keeps_steps: bool = False
    is_deleted: bool = False

    @property
    def is_unfinished(self) -> bool:
        return not self.is_deleted and not self.info.state.ended

    @property
    def is_handler(self) -> bool:
        """Whether it is a handler, or a copy of one."""
        return self.info.task in HANDLERS.values()

    @property
    def is_dead(self) -> bool:
        return not self.is_deleted and self.info.state is State.DEAD

    def __str__(self) -> str:
        return f"{self.name} ({'deleted' if self.is_deleted else self.info.state})"


class Model:
    """The knowledge about one sequence."""

    def __init__(self, clock: ManualClock) -> None:
        self.clock = clock
        self.calls: dict[str, Spec] = {}
        self.ids: dict[str, UUID] = {}
        """The id for each name of a job, batch or bulk action. A call that met its unique key names the existing job."""
        self.jobs: dict[UUID, KnownJob] = {}
        self.batches: dict[UUID, list[UUID]] = {}
        self.callbacks: set[str] = set()
        """The names of the calls that are callbacks of batches."""
        self.pauses: dict[tuple[str, str], float] = {}
        """The end of each pause, by kind ("queue", "customer", "throttle" or "limit") and name."""
        self.queue_limits: set[str] = set()
        self.slots = 1
        """The highest concurrency that the limit `slots` has had."""
        self.is_breaker_open = False
        self.is_recovering = False
        self.may_restore = False
        """Whether a retry with dependents may have happened since the jobs were last checked."""
        self.effects: Counter[str] = Counter()
        """How often each step and each option was accepted."""
        self._nested: set[str] = set()
        self._violations: list[str] = []

    def report(self, violation: str) -> None:
        """Record a violation that is noticed inside a task, where an exception would only fail the job."""
        self._violations.append(violation)

    def raise_reported(self) -> None:
        if self._violations:
            raise Violation(self._violations[0])

    def note_handler(self, handler_id: UUID, ended_id: UUID, end: str) -> None:
        """Check a handler that is running: it must fit its job's end, and must not follow that job's success."""
        handler, ended = self.jobs[handler_id], self.jobs[ended_id]
        self.effects[handler.info.task] += 1
        if HANDLERS[State(end)] != handler.info.task:
            self.report(f"{handler.info.task} has run for {ended}, which had ended as {end}")
        if ended.info.state is State.SUCCEEDED:
            self.report(f"{handler.info.task} has run after the success of {ended}")

    def name_of(self, some_id: UUID) -> str:
        return next((name for name, known in self.ids.items() if known == some_id), str(some_id))

    def behaviour_of(self, name: str) -> str:
        return "" if self.is_recovering else self.calls[name].get("does", "")

    def is_paused(self, kind: str, name: str) -> bool:
        return self.pauses.get((kind, name), -inf) > self.clock.now()

    def known_jobs(self) -> list[KnownJob]:
        return [job for job in self.jobs.values() if not job.is_deleted]

    def unfinished(self) -> list[KnownJob]:
        return [job for job in self.known_jobs() if job.is_unfinished]

    def note_calls(self, specs: Iterable[Spec], *, is_nested: bool = False) -> None:
        """Remember calls that are about to be enqueued, and the calls of their flows."""
        for spec in specs:
            self.calls[spec["name"]] = spec
            self._nested.update([spec["name"]] if is_nested else [])
            self.note_calls(nested_in(spec), is_nested=True)

    def note_calls_of_flow(self, spec: Spec) -> None:
        keys = {unique_key_of(nested) for nested in nested_in(spec)} - {None}
        self.note_merges(job for job in self.unfinished() if unique_key_of(job.spec) in keys)

    def note_merges(self, jobs: Iterable[KnownJob]) -> None:
        """Forget the time limits and parents of those jobs that have a unique key."""
        for job in jobs:
            if "unique" in job.spec:
                job.may_be_merged = True
                job.not_before, job.expires_at, job.deadline_at = -inf, inf, inf

    def update(self, listed: list[JobInfo]) -> None:
        """Take over a list of all jobs, and check how each job has changed."""
        for info in sorted(listed, key=lambda info: info.id):
            job = self.jobs.get(info.id) or self._add(info)
            before, was_deleted = job.info.state, job.is_deleted
            was_skipped = before is State.CANCELLED and (job.info.error or "").startswith("skipped: its dependency")
            job.info, job.is_deleted = info, False
            if job.open_run_args != info.args:  # A duplicate has replaced the arguments, so this is a new call.
                job.open_run_args = None
            if info.state is State.DEAD:
                job.was_dead = True
                job.may_repeat = False
                job.not_before, job.expires_at, job.deadline_at = -inf, inf, inf
            if was_skipped and self.may_restore and info.state is not before:
                job.was_restored = True
                job.may_be_cancelled = job.must_not_start = False
                job.expires_at = job.deadline_at = inf
                self.effects["restored"] += 1
            elif before in (State.SUCCEEDED, State.CANCELLED) and info.state is not before:
                raise Violation(f"{job} had ended as {before}")
            if was_deleted and not info.state.ended:
                raise Violation(f"{job} was deleted, and has come back unfinished")
        present = {info.id for info in listed}
        for job in self.known_jobs():
            if job.info.id not in present:
                if job.is_unfinished and job.spec:
                    raise Violation(f"{job} has disappeared")
                job.is_deleted = True

    def _add(self, info: JobInfo) -> KnownJob:
        spec = self.calls.get(info.args.get("name", ""), {})
        name = spec.get("name", info.task if info.task in HANDLERS.values() else "undo")
        is_copy = bool(spec) and any(job.spec is spec for job in self.jobs.values())
        while self.ids.get(name, info.id) != info.id:
            name += "'"
        self.ids[name] = info.id
        job = self.jobs[info.id] = KnownJob(name, info, spec, len(self.jobs), is_copy=is_copy)
        job.is_nested = spec.get("name") in self._nested
        created_at = round(info.created_at.timestamp() * SECOND)
        job.expires_at = created_at + spec.get("expires", inf) * SECOND
        job.deadline_at = created_at + spec.get("deadline", inf) * SECOND
        if not is_copy:
            job.not_before = created_at + spec.get("delay", spec.get("at", 0)) * SECOND - 1
        # A call that was merged into another job has replaced that job's arguments, which include the name.
        originals = [other for other in self.jobs.values() if other.spec is spec or other.info.args == info.args]
        if job.is_nested or any(other.may_be_merged for other in originals):
            self.note_merges([job])
        return job

    def reasons_not_to_start(self, job: KnownJob) -> list[str]:
        """Return why the function of a job that has just been claimed must not be called."""
        return list(self._reasons_not_to_start(job))

    def _reasons_not_to_start(self, job: KnownJob) -> Iterator[str]:
        now = self.clock.now()
        if job.must_not_start:
            yield "it was cancelled"
        if not job.has_started and now > job.expires_at:
            yield "it has expired"
        if not job.has_started and now < job.not_before:
            yield "it is not due"
        if now > job.deadline_at:
            yield "its deadline has passed"
        if self.is_paused("queue", job.info.queue):
            yield "its queue is paused"
        if job.spec and self.is_paused("customer", job.info.args.get("customer", "")):
            yield "its customer is paused"
        yield from self._unmet_parents(job)
        for other in self.unfinished():
            is_ahead = other.info.order == job.info.order is not None and other.position < job.position
            if is_ahead and _keeps_its_place(job) and _keeps_its_place(other):
                yield f"{other} is ahead of it in its line"

    def _unmet_parents(self, job: KnownJob) -> Iterator[str]:
        needs_success = job.spec.get("on_dep_failure") != "run" and not job.may_be_merged
        for parent_id in job.parents:
            for parent in (self.jobs[member] for member in self.batches.get(parent_id, [parent_id])):
                if parent.is_unfinished and not (parent.was_dead or parent.was_restored):
                    yield f"it comes after {parent}"
                was_replaced = "unique" in parent.spec and parent.info.state is State.CANCELLED
                if needs_success and parent.info.state is not State.SUCCEEDED and not was_replaced:
                    yield f"it needs the success of {parent}"


def _keeps_its_place(job: KnownJob) -> bool:
    """Return whether the job's position in its line follows from the time of its enqueue."""
    return bool(job.spec) and not (job.was_dead or job.was_restored or job.left_line)
