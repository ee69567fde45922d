"""Hand a message to Celery's strategy, and learn how its task has ended.

Celery acknowledges most messages before their task runs, so a delivery ends when the pool reports the task's end. Only
a message that never enters the pool ends when it is acknowledged or rejected.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from threading import Event
from typing import Any, NamedTuple

from relet.contrib.celery.hosted.loop import Loop
from relet.contrib.celery.hosted.pool import PoolJob, Report, trace_job
from relet.contrib.celery.messages import plain_message
from relet.contrib.celery.run import CURRENT_RUN, TaskCall
from relet.errors import StoreError, UsageError
from relet.introspection import celery as internals
from relet.introspection.celery import exceptions, worker_state
from relet.job.outcome import Cancel
from relet.logs import get_logger

_LOG = get_logger("relet.celery")
_CALLBACKS = ("accept_callback", "timeout_callback", "callback", "error_callback")
_UNSUPPORTED_POOL = (
    "Relet cannot follow the tasks of this worker's pool, so it could not tell how they end. Use one of Celery's own "
    "pools, with Celery 5.4 to 5.7, and without add-ons that replace the pool's apply_async."
)


class Ending(NamedTuple):
    """How a delivery has ended."""

    error: BaseException | None = None
    stack: str = ""
    result: str | None = None


INTERRUPTED = Ending(InterruptedError())
"""Celery has not finished with the task, so a broker would deliver its message again."""


def has_own_strategy(task: Any) -> bool:
    """Return whether a task decides how its messages reach the pool, as those of celery-batches do."""
    return task.Strategy != "celery.worker.strategy:default"


def require_watched_pool(consumer: Any) -> None:
    """Raise UsageError unless a request, made as Celery's strategy makes it, is noticed on its way into the pool."""
    task = consumer.app.tasks["celery.accumulate"]  # It has no effect if the pool does run it.
    noticed = Event()

    def notice(*_arguments: object) -> None:
        noticed.set()

    probe = plain_message("", ((), {})).addressed(task.name, "relet-probe")
    probe.headers["ignore_result"] = True
    message = probe.delivered(consumer.app)
    message.accept = None
    message.enter_pool = notice
    cause = None
    try:
        internals.send_to_pool(consumer, task, message)
    except Exception as error:  # noqa: BLE001  the pool may raise anything
        cause = error
    if not noticed.is_set():
        raise UsageError(f"{_UNSUPPORTED_POOL} The worker has taken no job.") from cause


class Delivery:
    """One message inside Celery's worker. Its methods run in Celery's loop, or else in a thread of the pool."""

    def __init__(
        self,
        loop: Loop,
        call: TaskCall,
        job: PoolJob,
        message: Any,
        may_begin: Callable[[], bool],
        on_begun: Callable[[], object],
        on_ended: Callable[[], object],
    ) -> None:
        self._loop = loop
        self._call = call
        self.job = job
        self._message = message
        self._may_begin = may_begin
        self._on_begun = on_begun
        self._on_ended = on_ended
        self._request: Any = None
        self._is_in_pool = False
        self._is_withdrawn = False
        self.has_begun = False
        self.is_requeued = False
        self.ending: Ending | None = None

    def begin(self) -> None:
        """Give the message to its task's strategy, which logs it, sends the signals and passes it to the pool."""
        consumer = self._loop.consumer
        if self._is_withdrawn or self._loop.is_stopping:
            self._end(INTERRUPTED)
            return
        self._message.enter_pool = self._enter_pool
        callbacks = {*consumer.on_task_message, self._on_reserved}
        try:
            consumer.strategies[self.job.claim.task](self._message, None, self._on_ack, self._on_reject, callbacks)
        except StoreError:
            self._end(INTERRUPTED)
        except Exception as error:  # noqa: BLE001  a strategy may raise anything
            _LOG.exception("the strategy of %s has failed", self.job.claim.task)
            self._end(Ending(error))

    def withdraw(self, revoke_signal: str | None) -> None:
        """Stop the task. With a signal, Celery announces it as revoked. Without one, Celery announces nothing."""
        if self.ending is not None:
            return
        pool = self._loop.consumer.pool
        if self.has_begun and not internals.can_kill(pool):  # The task ends as usual.
            return
        self._is_withdrawn = True
        try:
            if self.has_begun and revoke_signal:
                self._request.terminate(pool, revoke_signal)
                self._end(Ending(Cancel("revoked")))
            elif self.has_begun:
                internals.kill_task(pool, self._request)
        except Exception:  # noqa: BLE001  the backend may be down, and `services.py` then repeats the announcement
            _LOG.exception("stopping a task of %s has failed", self.job.claim.task)
        self._end(INTERRUPTED)

    def _end(self, ending: Ending) -> None:
        if self.ending is None:
            self.ending = ending
            self._on_ended()

    # ── Called by the strategy ──
    def _on_reserved(self, request: Any) -> None:
        self._request = request

    def _on_ack(self, *_details: object) -> None:
        if self._is_in_pool:
            return
        if self._request is not None and self._request.time_start:
            _LOG.critical("%s The worker shuts down.", _UNSUPPORTED_POOL)
            internals.stop_worker(exit_code=1)
            self.has_begun = True
            self._end(INTERRUPTED)
        elif has_own_strategy(self._loop.consumer.app.tasks[self.job.claim.task]):
            self._end(Ending())
        else:
            self._end(Ending(Cancel("revoked")))

    def _on_reject(self, _logger: object = None, _errors: object = None, requeue: bool = False) -> None:
        self.is_requeued = requeue
        if not self._is_in_pool:
            self._end(Ending(exceptions.Reject("Celery's worker has rejected the message", requeue)))

    def _enter_pool(
        self, request: Any, apply_async: Callable[..., Any], trace: Any, args: Any, kwargs: Any, options: dict[str, Any]
    ) -> Any:
        if self._is_withdrawn:
            worker_state.task_ready(request)
            raise exceptions.TaskRevokedError(request.id)
        self._request = request
        self._is_in_pool = True
        handlers = (self._on_accepted, self._on_timeout, self._on_returned, self._on_failed)
        for name, handler in zip(_CALLBACKS, handlers, strict=True):
            options[name] = partial(handler, options[name])
        return apply_async(trace_job, (self.job, trace, *args), kwargs, **options)

    # ── Called by the pool, with Celery's own callback ──
    def _on_accepted(self, callback: Callable[..., object], *details: object) -> None:
        if not self._may_begin():
            self._skip()
            return
        self.has_begun = True
        self._on_begun()
        callback(*details)
        pool = self._loop.consumer.pool
        if self._is_withdrawn and internals.can_kill(pool):
            internals.kill_task(pool, self._request)

    def _skip(self) -> None:
        self._is_withdrawn = self.job.is_skipped = True
        worker_state.task_ready(self._request)
        self._end(INTERRUPTED)

    def _on_timeout(self, callback: Callable[..., object], soft: bool, timeout: float) -> None:
        if soft:
            callback(soft, timeout)
        elif not self.has_begun:  # gevent's time limit includes the wait for the store.
            self._skip()
        else:
            self._finish(partial(callback, soft, timeout), Ending(exceptions.TimeLimitExceeded(timeout)))

    def _on_returned(self, callback: Callable[..., object], report: Any) -> None:
        if isinstance(report, Report):
            self._call.held += report.held
            has_failed, info, _ = report.value
            ending = _ending_of(info) if has_failed else Ending(result=report.result)
            self._finish(partial(callback, report.value), ending, is_reported=True)
        elif hasattr(report, "exception"):  # The task has raised SystemExit in the worker's own process.
            self._on_failed(self._request.on_failure, report)
        else:  # Its greenlet was killed.
            self._finish(partial(callback, report), INTERRUPTED)

    def _on_failed(self, callback: Callable[..., object], info: Any) -> None:
        self._finish(partial(callback, info), _ending_of(info))

    def _finish(self, callback: Callable[[], object], ending: Ending, *, is_reported: bool = False) -> None:
        """Let Celery handle the task's end, and then end the delivery.

        `is_reported` means that the task has ended by itself. Celery may still have cancelled it, because it reads no
        reports during a soft shutdown.
        """
        request = self._request
        if self._is_withdrawn:
            worker_state.task_ready(request)
            return
        token = CURRENT_RUN.set(self._call)  # Celery may retry the task of a lost child.
        try:
            callback()
        except StoreError:  # The job's next run stores the task's state.
            ending = INTERRUPTED
        finally:
            CURRENT_RUN.reset(token)
            was_cut_short = internals.was_cancelled(request) and not is_reported
            if internals.was_revoked(request):
                ending = Ending(Cancel("revoked"))
            elif ending.error is not None and (was_cut_short or not request.acknowledged):
                ending = INTERRUPTED
            self._end(ending)


def _ending_of(info: Any) -> Ending:
    return Ending(internals.exception_in(info), str(info.traceback or ""))
