"""Interrupt a task with a signal, as Celery does: at its soft time limit, or for `revoke(signal=…)`."""

from __future__ import annotations

import signal
from collections.abc import Generator
from contextlib import contextmanager, suppress
from threading import Timer, current_thread, main_thread
from typing import Any

from relet.contrib.celery.bridge import Bridge
from relet.errors import StoreError, UsageError
from relet.introspection.celery import exceptions
from relet.runtime.clock import HOUR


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
