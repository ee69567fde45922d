"""The steps of a sequence: everything that producers, workers and operators can do.

Steps refer to jobs, batches and bulk actions by name. A step whose subject does not exist, or that Relet refuses, does
nothing. Any part of a sequence is therefore a valid sequence.
"""

from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from datetime import datetime
from functools import wraps
from math import inf
from typing import Any, Concatenate, ParamSpec
from uuid import UUID

from msgspec.structs import replace

from relet import Call, Job, State
from relet.errors import NotFound, Refused, UsageError
from relet.formats.moment import from_at
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.operations import rerun
from relet.operations.jobs import cancel_many
from relet.operations.python import run_and_collect
from relet.records import JobInfo
from tests.combinations import checks, repeats
from tests.combinations.calls import ONCE, Spec, options_of, unique_key_of
from tests.combinations.model import KnownJob, Model, Violation
from tests.combinations.tasks import BREAKER, EVENT, Tasks
from tests.combinations.worker import OpenRun, SteppedHarness
from tests.support.units import MS, SECOND

P = ParamSpec("P")

MAX_RUNS = 500
STEPS: list[str] = []


def step(method: Callable[Concatenate["Player", P], object]) -> Callable[Concatenate["Player", P], None]:
    """Make a method a step, which takes a millisecond, may be refused, and is followed by the checks."""
    STEPS.append(method.__name__)

    @wraps(method)
    def checked(player: "Player", *args: P.args, **kwargs: P.kwargs) -> None:
        model = player.model
        model.clock.advance(MS)
        player.refusal = None
        try:
            method(player, *args, **kwargs)
            model.effects[method.__name__] += 1
        except (Refused, NotFound, UsageError) as error:
            player.refusal = error
        player.observe()

    return checked


class Player:
    """Plays the steps of one sequence."""

    def __init__(
        self,
        model: Model,
        tasks: Tasks,
        harness: SteppedHarness,
        own_transaction: Callable[[], AbstractContextManager[tuple[Tasks, object]]],
    ) -> None:
        self.model = model
        self.app = tasks.app
        self.harness = harness
        self.open_runs: list[OpenRun] = []
        self.refusal: Exception | None = None
        """The error with which Relet refused the last step."""
        self._tasks = tasks
        self._own_transaction = own_transaction
        self._bulk_verbs: dict[str, str] = {}
        self._limits_before: dict[str, dict[UUID, tuple[float, float]]] = {}

    def observe(self) -> None:
        """List all jobs, and check the invariants that hold at any time."""
        self.model.raise_reported()
        self.model.update(self.harness.list_jobs())
        checks.check_exclusion(self.model)
        checks.check_cancellations(self.model)
        checks.check_kept_steps(self.app, self.model)
        checks.check_trees(self.app, self.model)
        self.model.may_restore = False

    def _job(self, name: str) -> KnownJob:
        job = self.model.jobs.get(self.model.ids.get(name, UUID(int=0)))
        if job is None:
            raise NotFound(f"The sequence has no job {name}.")
        return job

    # ── producers ──
    @step
    def enqueue(self, *specs: Spec, tx: str = "") -> None:
        """Enqueue calls together. `tx` is "own" for the caller's connection, or "app" for `app.transaction()`."""
        with self._transaction(tx) as (tasks, connection):
            jobs = tasks.app.enqueue_many(self._calls(tasks, specs), tx=connection)
        self._note_enqueued(specs, jobs)

    @step
    def batch(self, name: str, *specs: Spec, tx: str = "", **callbacks: Spec) -> None:
        with self._transaction(tx) as (tasks, connection):
            calls = self._calls(tasks, [*specs, *callbacks.values()])
            batch = tasks.app.batch(name, **dict(zip(callbacks, calls[len(specs) :], strict=True)))
            batch.add_many(calls[: len(specs)])
            batch.enqueue(tx=connection)
        self.model.ids[name] = batch.id
        self.model.callbacks.update(spec["name"] for spec in callbacks.values())
        self.model.batches[batch.id] = [job.id for job in batch.jobs if job.created]
        self._note_calls_without_handles(callbacks.values())
        self._note_enqueued(specs, batch.jobs)
        self._note_calls_without_handles(callbacks.values())

    @contextmanager
    def _transaction(self, kind: str) -> Generator[tuple[Tasks, object]]:
        if kind == "own":
            with self._own_transaction() as producer:
                yield producer
        elif kind == "app":
            with self.app.transaction():
                yield self._tasks, None
        else:
            yield self._tasks, None
        self.model.effects["tx"] += bool(kind)

    def _calls(self, tasks: Tasks, specs: Sequence[Spec]) -> list[Call[Any]]:
        self.model.note_calls(specs)
        calls: dict[str, Call[Any]] = {}
        for spec in specs:
            calls[spec["name"]] = tasks.call_of(spec, calls)
        return list(calls.values())

    def _note_calls_without_handles(self, specs: Iterable[Spec]) -> None:
        keys = {unique_key_of(spec) for spec in specs}
        self.model.note_merges(job for job in self.model.known_jobs() if unique_key_of(job.spec) in keys)

    def _note_enqueued(self, specs: Sequence[Spec], handles: Sequence[Job[Any]]) -> None:
        model = self.model
        model.effects.update(option for spec in specs for option in options_of(spec))
        model.note_merges(model.jobs[job.id] for job in handles if job.id in model.jobs and not job.created)
        model.update(self.harness.list_jobs())
        for spec, handle in zip(specs, handles, strict=True):
            if handle.id not in model.jobs:
                raise Violation(f"{spec['name']} was accepted, but has no job")
            job = model.jobs[model.ids.setdefault(spec["name"], handle.id)]
            if handle.created:
                job.parents = [model.ids[name] for name in spec.get("after", ()) if name in model.ids]
            else:
                model.note_merges([job])

    @step
    def emit(self) -> None:
        self.app.emit(EVENT)

    @step
    def extend_waits(self, seconds: int) -> None:
        def timeouts() -> dict[UUID, datetime | None]:
            flows = self.app.flows.list(waiting_for=EVENT, limit=500)
            return {flow.id: flow.open_steps[-1].due_at for flow in flows if flow.state is not State.DEAD}

        until = from_at(self.model.clock.now() + seconds * SECOND)
        expected = {job_id: due_at and max(due_at, until) for job_id, due_at in timeouts().items()}
        self.model.effects["extended wait"] += self.app.flows.extend(until)
        if timeouts() != expected:
            raise Violation(f"the waits time out at {timeouts()}, and not at {expected}")

    # ── workers and time ──
    @step
    def start(self) -> None:
        """Start the next job, and leave it running."""
        self.harness.maintain()
        for run in self._start_next():
            if run.outcome.started:
                self.open_runs.append(run)
            else:  # A claim that is lost counts as a start, because the store cannot know better.
                run.settle()

    @step
    def start_once(self) -> None:
        """Run jobs until one with `at_most_once` has started, and leave that one running."""
        for _ in range(10):
            self.harness.maintain()
            for run in self._start_next():
                if run.outcome.started and run.run.claim.task in ONCE:
                    self.open_runs.append(run)
                    return
                self._settle(run)
                self.observe()

    def _start_next(self) -> list[OpenRun]:
        claims = self.harness.claim()
        if not claims:
            return []
        self.observe()
        for claim in claims:
            checks.check_queue_limit(self.model, claim.queue)
        jobs = [self.model.jobs[UUID(bytes=claim.job_id)] for claim in claims]
        reasons = {job.info.id: self.model.reasons_not_to_start(job) for job in jobs}
        runs = self.harness.run(claims)
        if sorted(run.job_id for run in runs) != sorted(reasons):
            raise Violation("the claimed jobs did not get one outcome each")
        for run in runs:
            job = self.model.jobs[run.job_id]
            if run.outcome.started:
                if reasons[run.job_id]:
                    raise Violation(f"{job.name} has started, although {reasons[run.job_id][0]}")
                job.has_started = True
                repeats.note_start(self.model, job)
            if job.info.task == "chunked":
                checks.check_item(self.model, job.info.args["name"], run.outcome)
        return runs

    @step
    def finish(self, position: int = 0) -> None:
        """Store the outcome of one of the running jobs."""
        if self.open_runs:
            self._settle(self.open_runs.pop(position % len(self.open_runs)))

    def _settle(self, run: OpenRun) -> None:
        if run.settle() is SettleAnswer.ACCEPTED:
            repeats.note_stored_outcome(self.model.jobs[run.job_id], run.outcome)

    @step
    def stop(self) -> None:
        """Cut the runs with `at_most_once` short, for their cancellation or else for a deploy."""
        for run in [run for run in self.open_runs if run.run.claim.task in ONCE]:
            self.open_runs.remove(run)
            reason = self.model.jobs[run.job_id].info.cancel_asked
            self._settle(run.stopped(Ended.RELEASE, "stopped") if reason is None else run.stopped(Ended.CANCEL, reason))

    @step
    def give_back(self) -> None:
        for claim in self.harness.claim():
            self.harness.give_back(claim)

    @step
    def set_breaker(self, is_open: bool) -> None:
        breaker = self.app.breakers[BREAKER]
        (breaker.open if is_open else breaker.close)()
        self.model.is_breaker_open = is_open

    @step
    def work(self, most: int = MAX_RUNS) -> None:
        """Run jobs until none can start, and then check the reasons of those that are left."""
        for _ in range(most):
            # During the recovery, maintenance waits until no job is ready, as it may in a busy worker.
            if not self.model.is_recovering or not (runs := self._start_next()):
                self.harness.maintain()
                runs = self._start_next()
            if not runs and self.harness.cancel_deadlocked_children():
                raise Violation("a flow and its child job were deadlocked, although no enqueues were concurrent")
            if not runs:
                self.harness.check_nothing_to_repair()
                if not self.model.is_recovering:
                    self.observe()
                    checks.check_explanations(self.app, self.model)
                return
            for run in runs:
                self._settle(run)
                if run.outcome.ended != "success":
                    self.observe()
        if most == MAX_RUNS:
            raise Violation(f"there is still work after {MAX_RUNS} runs")

    @step
    def crash(self) -> None:
        """Lose the worker. Its runs then try to store their outcomes, as those of a frozen worker would."""
        self.harness.lose_worker()
        while self.open_runs:
            run = self.open_runs.pop()
            answer = run.settle()
            is_gone = self.model.jobs[run.job_id].is_deleted
            if answer is not SettleAnswer.FENCED and not (is_gone and answer is SettleAnswer.EXPIRED):
                raise Violation(f"the late outcome of {self.model.name_of(run.job_id)} was {answer}")

    @step
    def advance(self, seconds: int) -> None:
        self.model.clock.advance(seconds * SECOND)

    @step
    def prune(self) -> None:
        self.harness.prune()

    @step
    def sweep(self) -> None:
        self.harness.check_nothing_to_repair()

    # ── pauses and limits ──
    def _note_pause(self, kind: str, name: str, seconds: int | None) -> None:
        self.model.pauses[kind, name] = self.model.clock.now() + (seconds or inf) * SECOND

    @step
    def pause_queue(self, queue: str, seconds: int | None = None) -> None:
        self.app.queues[queue].pause(until=seconds)
        self._note_pause("queue", queue, seconds)

    @step
    def drain_queue(self, queue: str) -> None:
        self.app.queues[queue].drain()

    @step
    def resume_queue(self, queue: str) -> None:
        self.app.queues[queue].resume()
        self.model.pauses.pop(("queue", queue), None)

    @step
    def limit_queue(self, queue: str, rate: str | None = None) -> None:
        self.app.queues[queue].limit(concurrency=1, rate=rate)
        self.model.queue_limits.add(queue)

    @step
    def share_queue(self, queue: str, customer: str) -> None:
        self.app.queues[queue].share(customer, 3)

    @step
    def hold_customer(self, customer: str, seconds: int | None = None, rate: str | None = None) -> None:
        self.app.customers.hold(customer, field="args.customer", until=seconds, rate=rate)
        self._forget_hold(customer)
        self._note_pause("throttle" if rate else "customer", customer, seconds)

    @step
    def resume_customer(self, customer: str) -> None:
        self._forget_hold(customer)
        self.app.customers.resume(customer, field="args.customer")

    def _forget_hold(self, customer: str) -> None:
        for kind in ("customer", "throttle"):
            self.model.pauses.pop((kind, customer), None)

    @step
    def pause_limit(self, limit: str, seconds: int | None = None) -> None:
        self.app.limits[limit].pause(until=seconds)
        ends_at = self.model.pauses.get(("limit", limit), -inf)
        self._note_pause("limit", limit, seconds)
        self.model.pauses["limit", limit] = max(ends_at, self.model.pauses["limit", limit])

    @step
    def resume_limit(self, limit: str) -> None:
        self.app.limits[limit].resume()
        self.model.pauses.pop(("limit", limit), None)

    @step
    def set_slots(self, slots: int) -> None:
        self.model.slots = max(self.model.slots, slots)
        self.app.limits["slots"].set(concurrency=slots)

    # ── single jobs ──
    @step
    def cancel(self, name: str, tx: str = "") -> None:
        job = self._job(name)
        with self._transaction(tx) as (tasks, connection):
            if tasks.app.job(job.info.id).cancel(tx=connection):
                self._note_cancelled([job])

    @step
    def cancel_keeping_steps(self, name: str) -> None:
        job_id = self._job(name).info.id

        def cancel(*, dry_run: bool) -> set[UUID]:
            results = run_and_collect(self.app, cancel_many, ids=[job_id], keep_steps=True, dry_run=dry_run)
            return {UUID(result.id) for result in results if not result.why}

        preview = cancel(dry_run=True)
        changes = cancel(dry_run=False)
        if preview != changes:
            raise Violation(f"the preview of cancelling {name} has named other jobs than the result")
        self._note_cancelled(self.model.jobs[changed] for changed in changes)
        for changed in changes:
            self.model.jobs[changed].keeps_steps = True

    def _note_cancelled(self, jobs: Iterable[KnownJob]) -> None:
        for job in jobs:
            job.may_be_cancelled = job.must_not_start = True

    @step
    def retry(self, name: str, dependents: bool = False) -> None:
        self.model.may_restore |= dependents
        self.app.dead.retry(self._job(name).info.id, dependents=dependents)
        repeats.allow_named(self.model, self._job(name))
        self._note_retries()

    def _note_retries(self) -> None:
        """Let dead jobs start again, although their cancellation was requested before they died."""
        for job in self.model.known_jobs():
            job.must_not_start &= not job.is_dead

    @step
    def resolve(self, name: str) -> None:
        self.app.dead.resolve(self._job(name).info.id)

    @step
    def undo_flow(self, name: str) -> None:
        self.app.dead.undo(self._job(name).info.id)

    @step
    def delete(self, name: str) -> None:
        job = self._job(name)
        (self.app.dead if job.is_dead else self.app.jobs).delete(job.info.id)

    @step
    def again(self, name: str) -> None:
        self.model.note_merges(self.model.unfinished())
        original = self._job(name).info
        copy = self.app.jobs.again(original.id)
        if copy.created:
            _check_copy(original, copy.info())

    @step
    def snooze(self, name: str, seconds: int | None = None) -> None:
        job = self._job(name)
        self.app.jobs.snooze(job.info.id, seconds)
        self._note_snooze(job, seconds)

    def _note_snooze(self, job: KnownJob, seconds: int | None) -> None:
        job.not_before = due = self.model.clock.now() + (seconds or 0) * SECOND
        if seconds:
            job.expires_at = inf if job.expires_at <= due else job.expires_at
            job.deadline_at = inf if job.deadline_at <= due else job.deadline_at

    @step
    def prioritize(self, name: str) -> None:
        self.app.jobs.prioritize(self._job(name).info.id, "critical")

    @step
    def release(self, name: str) -> None:
        self.app.jobs.release(self._job(name).info.id)

    # ── lines ──
    def _head_of(self, key: str) -> KnownJob:
        head = self.app.lines[key].status().head
        self.observe()
        return self._job(self.model.name_of(head.id))

    @step
    def retry_line(self, key: str, by_id: bool = True) -> None:
        head = self._head_of(key)
        self.app.lines[key].retry(head=head.info.id if by_id else None)
        if by_id:
            repeats.allow_named(self.model, head)
        head.not_before = -inf
        self._note_retries()

    @step
    def skip_line(self, key: str) -> None:
        head = self._head_of(key)
        self.app.lines[key].skip(head=head.info.id)
        self._note_cancelled([head] if head.is_unfinished else [])

    @step
    def release_line(self, key: str) -> None:
        head = self._head_of(key)
        head.left_line = True
        self.app.lines[key].release(head=head.info.id)

    # ── many jobs ──
    @step
    def purge_queue(self, queue: str) -> None:
        self.app.queues[queue].purge(undo_steps=True)
        jobs = [job for job in self.model.unfinished() if job.info.queue == queue and job.spec]
        for job in self.model.unfinished():
            job.may_be_cancelled |= job.is_handler and job.info.queue == queue
        self._note_cancelled(job for job in jobs if job.info.state is not State.RUNNING)

    @step
    def cancel_all(self, customer: str) -> None:
        self.app.jobs.cancel(args={"customer": customer}, undo_steps=True)
        jobs = [job for job in self.model.unfinished() if job.info.args.get("customer") == customer]
        for job in jobs:  # A handler is spared, but a copy of one is not.
            job.may_be_cancelled = True
        self._note_cancelled(job for job in jobs if job.spec)

    @step
    def retry_all(self, dependents: bool = False, **query: Any) -> None:
        self.model.may_restore |= dependents
        with self._retrying_by_filter(query):
            (self.app.jobs if "state" in query else self.app.dead).retry_all(dependents=dependents, **query)

    @contextmanager
    def _retrying_by_filter(self, query: dict[str, Any]) -> Generator[None]:
        flows = repeats.flows_with_open_runs(self.model, self.harness.flow_by_child())
        yield
        repeats.allow_matching(self.model, query)
        self._note_retries()
        for flow in flows:
            if self.app.job(flow.info.id).state is not State.DEAD:
                raise Violation(f"a filter has retried {flow.name}, whose child job was interrupted")

    @step
    def again_all(self) -> None:
        model = self.model
        model.note_merges(model.unfinished())
        changes = run_and_collect(self.app, rerun.run_many_again, state="cancelled")
        model.update(self.harness.list_jobs())
        for change in changes:
            if change.done:
                repeats.note_copy(model.jobs[UUID(change.id)], model.jobs[UUID(change.did.split()[-1])])

    @step
    def bulk(self, name: str, verb: Any, **query: Any) -> None:
        model = self.model
        if verb == "again":
            model.note_merges(model.unfinished())
        self._limits_before[name] = {job.info.id: (job.expires_at, job.deadline_at) for job in model.known_jobs()}
        model.may_restore |= query.get("dependents", False)
        with self._retrying_by_filter(query) if verb == "retry" else nullcontext():
            action = self.app.bulk.start(verb, due=15, priority="critical", undo_steps=True, **query)
        model.ids[name], self._bulk_verbs[name] = action.id, verb
        model.effects[f"bulk {verb}"] += bool(action.done)
        changed = [model.jobs[item.id] for item in self.app.bulk.jobs(action.id, limit=500) if item.id in model.jobs]
        if verb == "cancel":
            self._note_cancelled(changed)
        if verb == "again":
            model.update(self.harness.list_jobs())
            for item in self.app.bulk.jobs(action.id, limit=500):
                repeats.note_copy(model.jobs[item.id], model.jobs[item.job.id])
        for job in changed if verb == "snooze" else ():
            self._note_snooze(job, 15)

    @step
    def undo_bulk(self, name: str) -> None:
        if name not in self._bulk_verbs:
            raise NotFound(f"The sequence has no bulk action {name}.")
        model = self.model
        verb = self._bulk_verbs[name]
        if verb == "cancel":
            model.note_merges(model.unfinished())
        action = self.app.bulk.undo(model.ids[name])
        model.update(self.harness.list_jobs())
        for item in self.app.bulk.jobs(action.id, "undone", limit=500):
            if item.job is not None:
                self._note_undone(name, model.jobs[item.id], model.jobs[item.job.id])
        for item in self.app.bulk.jobs(action.id, "kept", limit=500):
            if "closed" in item.why:
                raise Violation(f"the undo has given up {model.name_of(item.id)}: {item.why}")

    def _note_undone(self, action: str, original: KnownJob, job: KnownJob) -> None:
        match self._bulk_verbs[action]:
            case "cancel" if job is not original:
                _check_copy(self._source_of_copy(original, job), job.info)
                job.expires_at = inf if original.has_started else original.expires_at
                job.deadline_at = original.deadline_at
                repeats.note_copy(original, job)
                self.model.note_merges([job])
            case "again":
                self._note_cancelled([job])
            case "snooze":
                job.not_before = -inf
                if not (job.was_dead or job.was_restored or job.may_be_merged):
                    job.expires_at, job.deadline_at = self._limits_before[action][job.info.id]
            case _:
                pass

    def _source_of_copy(self, original: KnownJob, copy: KnownJob) -> JobInfo:
        """Return what a restored job should look like.

        If an undo restores two jobs with one unique key, they become one job with the arguments and tags of the newer.
        """
        key = unique_key_of(original.spec)
        if key is not None and copy.info.args != original.info.args:
            for other in self.model.known_jobs():
                if other is not copy and (unique_key_of(other.spec), other.info.args) == (key, copy.info.args):
                    return replace(original.info, tags=other.info.tags)
        return original.info


def _check_copy(original: Any, copy: Any) -> None:
    for name in ("task", "queue", "tags", "needs", "order"):
        if getattr(original, name) != getattr(copy, name):
            raise Violation(f"the copy of {original.args} has lost its {name}")
