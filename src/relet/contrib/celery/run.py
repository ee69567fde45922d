"""Run one job through Celery's own tracer, and translate the outcome for Relet.

The job is kept in step with the task's result, whichever backend stores it. As in Celery, a signal interrupts the task
at its soft time limit, or for `revoke(signal=…)`.
"""

from __future__ import annotations

import signal
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from math import isfinite
from threading import Timer, current_thread, local, main_thread
from typing import Any, NamedTuple, NoReturn

from msgspec.structs import replace

from relet.context import Context
from relet.contrib.celery.atomic_next_steps import NextSteps
from relet.contrib.celery.backend import Backend
from relet.contrib.celery.bridge import KEEP_US, Bridge
from relet.contrib.celery.history import (
    LastRun,
    forgotten_key,
    never_began,
    read_last_run,
    revoked_key,
    save_last_run,
    stored_success,
)
from relet.contrib.celery.jobs import build_job
from relet.contrib.celery.messages import NEW_ID, Message, Route, node_name, pack, unpack
from relet.contrib.celery.reporting import send_to_sentry
from relet.contrib.celery.schedules import entry_options
from relet.errors import StoreError, UsageError, Verdict
from relet.formats.textsafe import describe, storable_text
from relet.introspection import celery as internals
from relet.introspection.celery import Traced, exceptions, kombu_json, signals, states, wrap_backend
from relet.job.job import Claim, options_of
from relet.job.outcome import Cancel, Concluded, Ended, Outcome, Reject, RetryLater
from relet.job.state import State
from relet.logs import get_logger
from relet.runtime.clock import DAY, HOUR, SECOND
from relet.runtime.forksafe import cached_property
from relet.store.connections.current import RUNNING
from relet.store.jobs.adapters import erase_result, schedule_end_notice, set_progress
from relet.store.port.rows import AttemptRow, JobRow

CURRENT_RUN: ContextVar[TaskCall] = ContextVar("relet_celery_run")
NewRun = Callable[[Bridge, Context, Claim], "Run"]

FORWARDED = "continued in a new job"
_INTERRUPTIONS = (Ended.LOST, Ended.RELEASE, Ended.CRASH, Ended.CHILD_DIED)


def run_job(bridge: Bridge, ctx: Context, stored: str, new_run: NewRun) -> Any:
    """Run the Celery task of the current job. Return its result, or raise what decides the job's next state."""
    claim = getattr(RUNNING.get(None), "claim", None)
    if claim is None:  # `relet run` calls a task without a job.
        args, kwargs, _ = kombu_json.loads(unpack(stored, ctx.queue).body)
        return bridge.celery.tasks[ctx.task].apply(args, kwargs, throw=True).result
    run = new_run(bridge, ctx, claim)
    token = CURRENT_RUN.set(run)
    try:
        return run.execute()
    finally:
        CURRENT_RUN.reset(token)


class Skipped(NamedTuple):
    """The result of a job whose task does not run now."""

    result: Any


class TaskCall(ABC):
    """The part of a run that the task's own code reaches, through `CURRENT_RUN`."""

    def __init__(self, bridge: Bridge, claim: Claim, task_id: str, *, may_have_sent: bool = False) -> None:
        self.bridge = bridge
        self._claim = claim
        self._id = task_id
        self._may_have_sent = may_have_sent
        self.held: list[Message] = []
        """The messages with the task's own id, which wait for its end."""
        self.next_steps: NextSteps | None = None
        """Set once an atomic task has committed, in this run or an earlier one."""

    @property
    def claim(self) -> Claim:
        return self._claim

    @property
    def has_retried(self) -> bool:
        """Whether the task has called `retry`, which sends a message with the task's own id."""
        return bool(self.held)

    @property
    @abstractmethod
    def route(self) -> Route:
        """The exchange and the routing key in the task's `delivery_info`."""

    @property
    @abstractmethod
    def must_stop(self) -> bool:
        """Whether the job is known to be cancelled or lost."""

    def claim_of(self, task_id: str) -> Claim | None:
        """Return the job's claim if this is the id of its task."""
        return self._claim if task_id == self._id else None

    def is_retry_in_place(self, options: Mapping[str, Any]) -> bool:
        """Return whether these options of `send_task` retry the task without choosing another destination.

        Celery would route such a retry again, which may repeat the task in other queues, or miss its own.
        """
        if "retries" not in options or str(options.get("task_id")) != self._id:
            return False
        exchange, routing_key = self.route
        given = options.get("exchange"), options.get("routing_key")
        if exchange and given == (exchange, routing_key):
            return True
        task = options.get("task_type")
        usual = getattr(task, "exchange", None), getattr(task, "routing_key", None)
        return given == usual and options.get("queue") == (self._claim.queue if exchange else routing_key)

    def intercept(self, copies: Sequence[Message]) -> bool:
        """Return True if a message that the task sends must not become jobs now. It has a copy for each of its queues.

        A retry is held until the task has ended, when its transactions can no longer roll the retry back. A step of a
        canvas is dropped if an earlier run of this job has sent it.
        """
        task_id = str(copies[0].headers["id"])
        if task_id == self._id:
            self.held += copies
            return True
        if not self._may_have_sent:
            return False
        return any(job.created_at >= self._claim.created_at for job in self.bridge.jobs_of(task_id))


class Run(TaskCall):
    """One run of a Celery task's job."""

    def __init__(self, bridge: Bridge, ctx: Context, claim: Claim) -> None:
        self._options = options_of(claim.options)
        super().__init__(bridge, claim, self._options.external_id or str(ctx.job_id))
        self._ctx = ctx
        self._task = bridge.celery.tasks[claim.task]
        self._earlier_starts = self._options.starts(claim.epoch - 1)
        self._is_revived = self._earlier_starts > 0 and not any(claim.counters)
        """Whether an operator has retried the job as a dead letter, which resets its counters."""
        self._last = LastRun(self._earlier_starts, may_have_sent=self._is_revived)
        if self._earlier_starts and not self._is_revived:
            self._last = read_last_run(bridge, claim.job_id)
        self._interruption = self._find_interruption()
        if self._interruption == Ended.LOST and not self._may_repeat() and self._has_never_begun():
            self._interruption = None
            self._last = replace(self._last, starts=self._earlier_starts)
        self._may_have_sent = self._last.may_have_sent or self._interruption is not None
        self._message = unpack(self._last.retry or claim.args, claim.queue)
        self._is_requeued = False

    @property
    def route(self) -> Route:
        return self._message.route

    @property
    def must_stop(self) -> bool:
        return self._ctx.cancelled or not self._ctx.lease.remaining

    def _find_interruption(self) -> str | None:
        """Return how the previous run has ended, if it began and its end was not saved."""
        if self._last.starts >= self._earlier_starts and not self._last.is_final:
            return None
        return getattr(self._interrupted_attempt(), "outcome", None)

    def _has_never_begun(self) -> bool:
        """Return whether the task has provably begun under none of the claims since its last saved run."""
        claims = self._earlier_starts - self._last.starts
        interrupted = [each for each in self._attempts if each.outcome in _INTERRUPTIONS]
        if self._last.is_final or not 0 < claims <= len(interrupted):
            return False
        return never_began(self.bridge, interrupted[-claims:], self._claim.claimed_at)

    @cached_property
    def _attempts(self) -> list[AttemptRow]:
        return self.bridge.read(lambda store: store.insights.attempts(self._claim.job_id))

    def _interrupted_attempt(self) -> AttemptRow | None:
        return next((each for each in reversed(self._attempts) if each.outcome in _INTERRUPTIONS), None)

    def execute(self) -> Any:
        request = self._prepare()
        if isinstance(request, Skipped):
            return request.result
        return self._conclude(request, self._trace(request))

    def _prepare(self) -> Any:
        """Return Celery's request, or `Skipped` if the job succeeds without running its task."""
        if self._is_revived:
            save_last_run(self.bridge, self._claim.job_id, self._last)
            self._message.headers["expires"] = None
        if self._interruption is not None and not self._may_repeat():
            self._message = self._message.addressed(self._task.name, self._id)
            return Skipped(self._recover(self._new_request()))
        if "id" not in self._message.headers and not self._send_through_celery():
            return Skipped(self._forward_held())
        request = self._new_request()
        self._announce(request)
        self._end_if_revoked(request)
        if self._is_revived and request.store_errors:
            self._task.backend.store_result(self._id, None, states.PENDING, request=internals.context_of(request))
        return request

    def _announce(self, request: Any) -> None:
        if current_thread() is not main_thread():  # For a child process, the worker has sent this signal.
            signals.task_received.send(sender=None, request=request)

    def _trace(self, request: Any) -> Traced:
        with soft_time_limit(request):
            return internals.trace(request)

    def _send_through_celery(self) -> bool:
        """Make the message for a job of a schedule or an operator. Return whether this job can run it.

        Base classes and publishing signals add to a message, so it comes from `apply_async`, as under Celery's Beat.
        """
        args, kwargs, _ = kombu_json.loads(self._message.body)
        options = entry_options(self.bridge.celery, self._options.fire)
        self._task.apply_async(args, kwargs, **{**options, "task_id": self._id, "queue": self._claim.queue})
        if len(self.held) != 1 or self.held[0].run_at is not None:
            return False
        if self._options.fire and self.held[0].queue != self._claim.queue:  # An exchange has chosen another queue.
            return False
        self._message = self.held.pop()
        return True

    def _forward_held(self) -> str | None:
        for message in self.held:
            for name in self._message.properties.keys() & {"argsrepr", "kwargsrepr"}:
                message.properties.setdefault(name, self._message.properties[name])
            self.bridge.enqueue([build_job(self.bridge, message.headers["task"], message)])
        return FORWARDED if self.held else None

    def _new_request(self) -> Any:
        def requeue() -> None:
            self._is_requeued = True

        is_redelivered = self._interruption is not None or self._last.is_requeued
        delivered = self._message.delivered(self.bridge.celery, again=is_redelivered)
        return internals.new_request(self._task, delivered, node_name(self._ctx.lease.worker_id), requeue)

    def _may_repeat(self) -> bool:
        """Return whether Celery's broker would deliver the interrupted task again."""
        has_killed_its_process = self._interruption in (Ended.CHILD_DIED, Ended.CRASH)
        return self._task.acks_late and (self._task.reject_on_worker_lost or not has_killed_its_process)

    def _recover(self, request: Any) -> Any:
        """End a job whose task must not run again. It has succeeded if the task got as far as storing its result."""
        backend = self._task.backend
        if (stored := self._stored_success()) is not None:
            if request.chord and isinstance(backend, Backend):  # Other backends might count the member twice.
                backend.on_chord_part_return(internals.context_of(request), states.SUCCESS, stored.result)
            return stored.result
        needed = "reject_on_worker_lost" if self._task.acks_late else "acks_late"
        cause = getattr(self._interrupted_attempt(), "error", None) or "the cause is unknown"
        error = exceptions.WorkerLostError(
            f"The task was interrupted: {cause}. It may have done part of its work, and was not repeated, because "
            f"{needed} is off. Retry this job if that is safe."
        )
        if not self._last.is_final:
            internals.report_lost(request, error, may_requeue=True)
            send_to_sentry(self._task.name, self._id, error)
        return self._conclude(request, Traced(states.FAILURE, error))

    def _stored_success(self) -> Any:
        """Return the task's `AsyncResult` if this job has stored its success. That of a copy would prove nothing."""
        return None if self._copies() else stored_success(self._task, self._id, self._claim.created_at)

    def _copies(self) -> list[JobRow]:
        """Return the jobs with the same Celery id that an exchange has put in other queues."""
        jobs = self.bridge.jobs_of(self._id) if self.route.exchange else []
        return [job for job in jobs if job.queue != self._claim.queue]

    def _end_if_revoked(self, request: Any) -> None:
        if internals.report_if_expired(request):
            self._fail(Cancel("it was not started before it expired"))
        if self._may_be_marked() and self.bridge.get(revoked_key(self._id)) is not None:
            if all(job.state.ended for job in self._copies()):
                self.bridge.delete(revoked_key(self._id))
            if not self._is_revived:
                internals.report_revoked(request, terminated=False)
                self._fail(Cancel("revoked"))

    def _may_be_marked(self) -> bool:
        """Return whether the task may have been revoked while it had no waiting job to cancel."""
        return self._claim.epoch > 1 or NEW_ID not in self._message.properties

    def _conclude(self, request: Any, traced: Traced) -> Any:
        retry = next((message for message in self.held if self._repeats(request, message)), None)
        self.held = [message for message in self.held if message is not retry]
        forwarded = self._forward_held()
        if retry is not None:
            cause = getattr(traced.value, "exc", None)
            delay_us = max(0, (retry.run_at or 0) - self.bridge.app._real_clock.now())
            self._run_again(
                pack(retry, self._task), delay_us, describe(cause) if cause else "the task asked for a retry"
            )
        if self._is_requeued:
            self._run_again(self._last.retry, SECOND, "the task rejected its message, and asked to requeue it")
        if traced.state == states.FAILURE:
            self._fail(_expected(traced.value) if _is_expected(self._task, traced.value) else traced.value)
        if traced.state == states.REJECTED:
            self._fail(Reject(str(traced.value.reason or "")))
        if self._last.retry is not None:  # It is still needed if the worker dies before it has saved the success.
            save_last_run(self.bridge, self._claim.job_id, self._last, DAY)
        if traced.state != states.SUCCESS:
            return forwarded
        return None if request.ignore_result else traced.value

    def _repeats(self, request: Any, retry: Message) -> bool:
        """Return whether a message retries the same call, so that it can be the next attempt of this job."""

        def job_options(message: Message) -> object:
            limit = message.time_limit or self._task.time_limit
            return message.headers["task"], message.queue, message.properties.get("priority") or 0, limit

        if retry.headers["retries"] <= self._message.headers["retries"] or job_options(retry) != job_options(
            self._message
        ):
            return False
        args, kwargs = retry.call
        try:
            return list(args) == list(request.args) and dict(kwargs) == request.kwargs
        except (TypeError, ValueError):  # Arrays, for example, cannot be compared.
            return False

    def _run_again(self, retry: str | None, delay_us: int, reason: str) -> NoReturn:
        last = LastRun(
            self._earlier_starts + 1, retry, may_have_sent=self._may_have_sent, is_requeued=self._is_requeued
        )
        save_last_run(self.bridge, self._claim.job_id, last, delay_us + KEEP_US)
        raise RetryLater(delay_us / SECOND, reason)

    def _fail(self, error: BaseException) -> NoReturn:
        last = LastRun(self._earlier_starts + 1, self._last.retry, is_final=True)
        save_last_run(self.bridge, self._claim.job_id, last)
        raise error


def _is_expected(task: Any, error: BaseException) -> bool:
    """Return whether the task has raised an error that it lists in `throws`."""
    is_from_worker = isinstance(error, exceptions.WorkerLostError | exceptions.TimeLimitExceeded | Verdict)
    return bool(task.throws) and isinstance(error, task.throws) and not is_from_worker


def _expected(error: BaseException) -> Concluded:
    return Concluded(Outcome(Ended.REJECT, error=describe(error), is_expected=True))


# ── Following the task's result ───────────────────────────────────────────────────────────────────────────────────────
MAX_UNCOMMITTED = 1000
STATE_CHARS = 100


class ResultWatcher(local):
    """Follows what the application does with results. Each thread sees its own attributes.

    Celery has no signal for `update_state`, `forget` or `get`, so the backend's methods are wrapped.
    """

    def __init__(self, bridge: Bridge) -> None:
        self._bridge = bridge
        self._uncommitted: dict[str, bytes] = {}
        """The latest jobs that this thread has sent in a transaction, by the Celery ids that wait for them."""
        self._last_progress: object = None

    def watch(self, backend: Any) -> None:
        """Wrap the methods of a result backend, unless that has been done."""
        wrap_backend(backend, store=self._store_result, wait=self._wait, forget=self._forget)

    def note_uncommitted(self, job_id: bytes, task_ids: Iterable[str]) -> None:
        """Remember that these ids get no result before the transaction with this job has committed."""
        self._uncommitted.update(dict.fromkeys(task_ids, job_id))
        while len(self._uncommitted) > MAX_UNCOMMITTED:
            del self._uncommitted[next(iter(self._uncommitted))]

    def _wait(self, wait: Callable[..., Any], result: Any, *args: Any, **options: Any) -> Any:
        if self._uncommitted and self._bridge.commits_at_once():
            self._uncommitted.clear()
        for each in getattr(result, "results", [result]) if self._uncommitted else ():
            if self._is_uncommitted(each.id) and not each.ready():
                raise exceptions.TimeoutError(
                    f"Task {each.id} cannot run before this transaction commits, so its result would never come. Wait "
                    "after the commit, or on PostgreSQL give the task the option relet_join_transaction=False."
                )
        return wait(result, *args, **options)

    def _is_uncommitted(self, task_id: str) -> bool:
        job_id = self._uncommitted.get(task_id)
        return job_id is not None and self._bridge.read(lambda store: store.insights.job(job_id)) is None

    def _store_result(
        self, store: Callable[..., Any], task_id: str, result: Any, state: Any, *args: Any, **options: Any
    ) -> Any:
        stored = store(task_id, result, state, *args, **options)
        if _is_progress(state, result) and (call := CURRENT_RUN.get(None)) and (claim := call.claim_of(task_id)):
            self._report_progress(claim, _percent(result), storable_text(str(state or ""), STATE_CHARS))
        return stored

    def _report_progress(self, claim: Claim, percent: float, state: str) -> None:
        """Show the state's name as the job's progress. Its details are left out, because they may hold secrets."""
        if (run := RUNNING.get(None)) is not None:
            run.context.progress(percent, state)
            return
        # In the pool of Celery's own worker, each report is a write, so one a second is enough.
        bridge = self._bridge
        progress = (claim.job_id, state, bridge.app.clock.steady() // SECOND)
        if progress != self._last_progress:
            self._last_progress = progress
            with suppress(StoreError):
                bridge.write(partial(set_progress, claim, percent, state))

    def _forget(self, forget: Callable[[str], object], task_id: str) -> None:
        forget(task_id)
        try:
            self._erase_copies(str(task_id))
        except StoreError as error:
            get_logger("relet.celery").warning("the job of task %s still shows its result: %s", task_id, error)

    def _erase_copies(self, task_id: str) -> None:
        bridge = self._bridge
        for job in bridge.jobs_of(task_id):
            if not options_of(job.options).is_adapted:  # The job of a native task has the only copy.
                continue
            if job.state is State.SUCCEEDED:
                bridge.write(partial(erase_result, job.id))
            elif job.state is State.RUNNING:  # `get()` returns before the job ends, so leave this to `services.py`.
                bridge.put(forgotten_key(job.id), "")
                bridge.write(partial(schedule_end_notice, job.id, 0))


def _is_progress(state: object, meta: object) -> bool:
    """Return whether the task has stored this state, and not Celery, whose STARTED names the task's process."""
    if state in (states.STARTED, states.PENDING):
        return isinstance(meta, Mapping) and "pid" not in meta
    return state not in states.ALL_STATES


def _percent(meta: Any) -> float:
    """Return the percentage in the forms that Celery's manual and celery-progress use, or else 0."""
    with suppress(TypeError, ValueError, LookupError, ArithmeticError):
        percent = float(meta["percent"] if "percent" in meta else 100 * meta["current"] / meta["total"])
        return min(100, max(0, percent)) if isfinite(percent) else 0
    return 0


# ── Interrupting a task ───────────────────────────────────────────────────────────────────────────────────────────────
@contextmanager
def soft_time_limit(request: Any) -> Generator[None]:
    """Raise `SoftTimeLimitExceeded` in the block at the request's limit. As in Celery, a pool of threads has none.

    It uses SIGUSR1 as Celery does, which leaves the alarm signal to the task, and which a revoke can send too.
    """
    if current_thread() is not main_thread():
        yield
        return
    task = request.task
    seconds = request.time_limits[1] or task.soft_time_limit or task.app.conf.task_soft_time_limit

    def expire() -> None:
        _signal_task(signal.SIGUSR1)
        request.on_timeout(True, seconds)

    def interrupt(_number: int, _frame: object) -> None:
        if is_running:
            raise exceptions.SoftTimeLimitExceeded

    is_running = True
    signal.signal(signal.SIGUSR1, interrupt)  # It stays installed, because a late signal would kill the process.
    timer = Timer(seconds, expire) if seconds else None
    if timer:
        timer.start()
    try:
        yield
    finally:
        is_running = False
        if timer:
            timer.cancel()
            timer.join()


def request_signal(bridge: Bridge, job_id: bytes, name: str | int) -> None:
    """Record the signal with which the coming cancel must interrupt this job. Raises UsageError for an unknown one."""
    bridge.put(_signal_key(job_id), _to_name(name), HOUR)


def send_requested_signal(bridge: Bridge, job_id: bytes) -> bool:
    """Send the signal that a revoke has named, if the task has a handler for it. Return whether it was sent."""
    number = signal.Signals[requested_signal(bridge, job_id)]
    if number == signal.SIGTERM or not callable(signal.getsignal(number)):
        return False
    _signal_task(number)
    return True


def requested_signal(bridge: Bridge, job_id: bytes) -> str:
    """Return the name of the signal for this cancelled job."""
    with suppress(StoreError):
        return bridge.get(_signal_key(job_id)) or "SIGTERM"
    return "SIGTERM"


def _signal_task(number: int) -> None:
    signal.pthread_kill(main_thread().ident or 0, number)


def _signal_key(job_id: bytes) -> str:
    return f"celery-signal-{job_id.hex()}"


def _to_name(given: str | int) -> str:
    with suppress(ValueError):
        return signal.Signals(given).name
    name = f"SIG{str(given).upper().removeprefix('SIG')}"
    if name not in signal.Signals.__members__:
        raise UsageError(f"There is no signal {given!r}. The task was not revoked. Name one such as SIGTERM.")
    return name
