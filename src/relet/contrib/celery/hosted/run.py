"""Run a job inside Celery's worker. A thread of Relet's worker holds the job, and waits while Celery runs its task."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from threading import Event, Lock
from typing import Any, NoReturn, cast

from msgspec.structs import replace

from relet.context import Context
from relet.contrib.celery.bridge import OUTAGE_WAIT_US, OUTAGES, Bridge
from relet.contrib.celery.history import BEGINS_WITHIN_SECONDS, has_claimed_ahead, mark_not_begun, save_last_run
from relet.contrib.celery.hosted.delivery import INTERRUPTED, Delivery, Ending, has_own_strategy
from relet.contrib.celery.hosted.loop import Loop, resolve
from relet.contrib.celery.hosted.pool import PoolJob
from relet.contrib.celery.hosted.revoke_marks import RevokeMarks
from relet.contrib.celery.hosted.start_gate import StartGate
from relet.contrib.celery.run import CURRENT_RUN, Run, Skipped, requested_signal
from relet.contrib.celery.tasks import shown_result
from relet.errors import PayloadError, StoreError, Verdict
from relet.formats.textsafe import STACK_CHARS, describe, storable_text
from relet.introspection.celery import Traced, exceptions, is_solo, kombu_errors, states
from relet.job.job import Claim
from relet.job.outcome import Concluded, Ended, Outcome
from relet.job.poison import hold_back_us
from relet.logs import get_logger
from relet.runtime.clock import SECOND, jitter
from relet.store.connections.current import RUNNING
from relet.work.runs.context_backend import RunContextBackend
from relet.work.runs.runner import Runner


class HostedRun(Run):
    """A run whose task Celery's own strategy and pool execute."""

    def __init__(
        self, loop: Loop, gate: StartGate | None, marks: RevokeMarks, bridge: Bridge, ctx: Context, claim: Claim
    ) -> None:
        super().__init__(bridge, ctx, claim)
        self._loop = loop
        self._gate = gate
        self._marks = marks
        self._key = claim.job_id, claim.epoch
        self._clock = bridge.app._real_clock
        self._core = cast("RunContextBackend", RUNNING.get())
        self._changed = Event()
        self._wants_steps = False
        """Whether each step towards the task's beginning must wake this thread. A quick task wakes it only at its end."""
        self._is_marked = False
        self._may_still_begin = True
        self._has_begun = False
        self._begin_lock = Lock()
        """Keeps a task in this process from beginning while it is being marked as not begun."""
        self._delivery: Delivery | None = None
        self._delivered_at = 0
        self._ending = Ending()

    def execute(self) -> Any:
        self._hold_back_if_suspected()
        self._core.on_wake = self._changed.set
        self._wants_steps = self._ctx.cancelled
        self._loop.waiters.add(self._changed)
        try:
            if self._gate is not None and not has_own_strategy(self._task):
                self._gate.expect(self._key, self._core.session_id)
            return super().execute()
        finally:
            if self._gate is not None:
                self._gate.forget(self._key)
            self._loop.waiters.discard(self._changed)

    def _hold_back_if_suspected(self) -> None:
        """Postpone a task that may have killed its last workers. Celery's pool cannot run it apart from other tasks."""
        deaths = self._claim.counters.suspicions
        if not (deaths and self._interruption is not None and self._may_repeat()):
            return
        latest = next((each for each in reversed(self._attempts) if each.outcome != Ended.RELEASE), None)
        if latest is None or latest.outcome != Ended.LOST:  # It has been held back since that death.
            return
        # The job may only have waited for a slot at its first death. It has not waited at a later one.
        first, *_ = [each for each in self._attempts if each.outcome == Ended.LOST][-deaths:]
        is_excused = deaths > 1 and has_claimed_ahead(self.bridge, first.session_id)
        delay_us = latest.ended_at + hold_back_us(deaths - is_excused, jitter()) - self._claim.claimed_at
        if delay_us > 0:
            reason = f"{deaths} workers have died while they ran it, so it is held back in case it killed them"
            line = f"{self._task.name}[{self._id}] runs again in {delay_us // SECOND} seconds: {reason}"
            self._loop.post(partial(get_logger("relet.celery").warning, "%s", line))
            raise Concluded(Outcome(Ended.SNOOZE, error=reason, delay_us=delay_us, started=False))

    def _may_repeat(self) -> bool:
        return has_own_strategy(self._task) or super()._may_repeat()  # Its job ends at the acknowledgement.

    def _prepare(self) -> Any:
        """Decode the message in Celery's loop, because that and the recovery of a task run the application's code.

        If the task is to run, the loop begins its delivery at once.
        """
        prepare = super()._prepare
        future = Future[Any]()

        def prepare_in_loop() -> Any:
            if self._loop.is_stopping:
                return None
            run_token = CURRENT_RUN.set(self)
            wait_token = OUTAGE_WAIT_US.set(self.bridge.app.settings.lease_us)
            try:
                request = prepare()
            except OUTAGES:  # Celery's loop must go on, so the task goes back to its queue.
                return None
            except (kombu_errors.KombuError, PayloadError) as error:
                get_logger("relet.celery").error("the message of %s cannot be read: %s", self._task.name, error)
                raise
            finally:
                OUTAGE_WAIT_US.reset(wait_token)
                CURRENT_RUN.reset(run_token)
            if not isinstance(request, Skipped):
                self._create_delivery(request)
            return request

        def prepare_and_begin() -> None:
            resolve(future, prepare_in_loop)
            if self._delivery is not None:
                self._delivery.begin()

        future.add_done_callback(lambda _: self._on_step() if self._delivery else self._changed.set())
        posted_at = self._clock.steady()
        self._loop.post(prepare_and_begin)
        self._wait(future.done, posted_at)
        return future.result() or self._release(has_begun=False)

    def _may_be_marked(self) -> bool:
        runs = cast("Runner", self._core.host).runs
        return super()._may_be_marked() and not self._marks.is_unmarked(self._key, runs)

    def _announce(self, request: Any) -> None:
        """Leave the signal `task_received` to Celery's strategy."""

    def _create_delivery(self, request: Any) -> None:
        if (self._message.run_at or 0) > self._clock.now():
            request.message.headers["eta"] = None  # The store has decided that the job is due.
        job = PoolJob(replace(self._claim, args=""), self._id, self.route, self._may_have_sent)
        self._delivered_at = self._clock.steady()
        self._delivery = Delivery(
            self._loop, self, job, request.message, self._may_begin, self._on_step, self._changed.set
        )

    def _may_begin(self) -> bool:
        """Make sure that a kill from now on does not repeat the task. Return False if the task must not begin.

        The pool calls this when it accepts the task. A child process does not wait for that, and has already begun.
        """
        gate = self._gate
        if gate is None and not is_solo(self._loop.consumer.pool):
            return True
        wait_token = OUTAGE_WAIT_US.set(self.bridge.app.settings.lease_us)
        try:
            if gate and not gate.enter(self._key, needs_record=not self._task.acks_late):
                return False
            with self._begin_lock:
                if self._may_still_begin and not self._ctx.cancelled:
                    self._undo_mark()
                    self._has_begun = True
                return self._has_begun
        except StoreError:
            return False
        finally:
            OUTAGE_WAIT_US.reset(wait_token)

    def _on_step(self) -> None:
        if self._wants_steps:
            self._changed.set()

    def _trace(self, request: Any) -> Traced:  # noqa: ARG002  the delivery already has it
        delivery = cast("Delivery", self._delivery)

        def is_over() -> bool:
            return delivery.ending is not None or self._loop.is_closed

        self._wait(lambda: delivery.has_begun or is_over() or self._ctx.cancelled, self._delivered_at)
        if delivery.has_begun:
            self._undo_mark()
        self._wait_without_limit(lambda: is_over() or self._ctx.cancelled)
        if not is_over():
            delivery.job.must_stop = True
            self._loop.post(partial(delivery.withdraw, self._revoke_signal()))
            self._wait_without_limit(is_over)
        if delivery.ending is None or delivery.ending is INTERRUPTED:
            self._release(has_begun=delivery.has_begun)
        self._is_requeued = delivery.is_requeued
        self._ending = delivery.ending
        return self._to_traced(delivery.ending.error)

    def _wait(self, is_done: Callable[[], bool], since_at: int) -> None:
        """Wait for a step before the task's beginning. If that is slow, make sure that a kill repeats the task."""
        if self._gate is not None:  # Without a record of its start, the task counts as not begun anyway.
            self._wait_without_limit(is_done)
        while not is_done():
            left_seconds = BEGINS_WITHIN_SECONDS - (self._clock.steady() - since_at) / SECOND
            if left_seconds <= 0 and self._wants_steps:
                self._mark_not_begun()
                self._changed.wait()
            else:
                self._changed.wait(max(0, left_seconds))
            self._wants_steps = True  # This comes before the next check, so that no step is missed.
            self._changed.clear()

    def _wait_without_limit(self, is_done: Callable[[], bool]) -> None:
        while not is_done():
            self._changed.wait()
            self._changed.clear()

    def _mark_not_begun(self) -> None:
        needs_recovery = self._interruption is not None and not self._may_repeat()
        with self._begin_lock:
            if not (self._is_marked or self._has_begun or needs_recovery or has_own_strategy(self._task)):
                last = replace(self._last, may_have_sent=self._may_have_sent)
                mark_not_begun(self.bridge, self._claim.job_id, last, self._earlier_starts + 1)
                self._is_marked = True

    def _undo_mark(self) -> None:
        if self._is_marked:
            save_last_run(self.bridge, self._claim.job_id, self._last)
            self._is_marked = False

    def _revoke_signal(self) -> str | None:
        """Return the signal for a cancelled job. If the job was lost instead, its next run decides the task's state."""
        if self._core.stop is None or self._core.stop.ended is not Ended.CANCEL:
            return None
        return requested_signal(self.bridge, self._claim.job_id)

    def _release(self, *, has_begun: bool) -> NoReturn:
        self._may_still_begin = False
        if not has_begun:
            self._mark_not_begun()
        raise Concluded(Outcome(Ended.RELEASE, error="Celery's worker has given the task back"))

    def _to_traced(self, error: BaseException | None) -> Traced:
        if error is None:
            return Traced(states.SUCCESS, Concluded(Outcome(Ended.SUCCESS, self._ending.result)))
        if isinstance(error, exceptions.WorkerLostError):
            if self._is_requeued:  # These deaths are counted, so a task cannot kill its process for ever.
                raise Concluded(Outcome(Ended.CHILD_DIED, error=describe(error), delay_us=0))
            if (result := self._loop.call(self._stored_result)) is not None:
                return Traced(states.SUCCESS, Concluded(Outcome(Ended.SUCCESS, result)))
        if isinstance(error, exceptions.Retry | exceptions.Ignore):
            return Traced(states.RETRY, error)
        return Traced(states.REJECTED if isinstance(error, exceptions.Reject) else states.FAILURE, error)

    def _stored_result(self) -> str | None:
        """Return the result of a task whose child has died after storing it."""
        stored = self._stored_success()
        return stored and shown_result(stored.result)

    def _fail(self, error: BaseException) -> NoReturn:
        """Fail the job with the traceback from the pool."""
        if error is self._ending.error and not isinstance(error, Verdict):
            stack = storable_text(self._ending.stack, STACK_CHARS)
            error = Concluded(Outcome(_ended_by(error), error=describe(error), stack=stack, retryable=False))
        super()._fail(error)


def _ended_by(error: BaseException) -> Ended:
    if isinstance(error, exceptions.TimeLimitExceeded):
        return Ended.TIMEOUT
    return Ended.CHILD_DIED if isinstance(error, exceptions.WorkerLostError) else Ended.FAILURE
