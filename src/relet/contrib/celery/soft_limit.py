"""Raise Celery's `SoftTimeLimitExceeded` in a task."""

from __future__ import annotations

import signal
from collections.abc import Generator
from contextlib import contextmanager
from threading import Timer, current_thread, get_ident, main_thread
from typing import Any

from relet.introspection.celery import exceptions


@contextmanager
def soft_time_limit(request: Any) -> Generator[None]:
    """Interrupt the block at the request's soft time limit. As in Celery, this has no effect in a pool of threads.

    It uses SIGUSR1 as Celery does, which leaves the alarm signal to the task.
    """
    task = request.task
    seconds = request.time_limits[1] or task.soft_time_limit or task.app.conf.task_soft_time_limit
    if not seconds or current_thread() is not main_thread():
        yield
        return
    thread = get_ident()

    def expire() -> None:
        signal.pthread_kill(thread, signal.SIGUSR1)
        request.on_timeout(True, seconds)

    def interrupt(_number: int, _frame: object) -> None:
        if is_running:
            raise exceptions.SoftTimeLimitExceeded

    is_running = True
    previous = signal.signal(signal.SIGUSR1, interrupt)
    timer = Timer(seconds, expire)
    timer.start()
    try:
        yield
    finally:
        is_running = False
        timer.cancel()
        timer.join()
        signal.signal(signal.SIGUSR1, previous)
