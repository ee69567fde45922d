"""The background work of a worker's main process: reporting ended jobs, expiring results, following limits, and Beat."""

from __future__ import annotations

import operator
from collections.abc import Callable, Generator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from threading import Event
from typing import Any

from relet.contrib.celery.beat import HostedBeat
from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.endings import report_next_ending
from relet.contrib.celery.limits import load_operator_limits
from relet.contrib.celery.schedules import own_scheduler
from relet.errors import StoreError, StoreUnavailable
from relet.logs import get_logger
from relet.runtime.threads import Thread
from relet.work.cleanup.libraries import close_thread_connections

POLL_SECONDS = 0.5
LIMITS_SECONDS = 2
PRUNE_SECONDS = 60
PRUNE_BATCH = 500
PAUSE_AFTER_ERROR_SECONDS = 5
MAX_REPORTS_AT_EXIT = 100


@contextmanager
def running_services(
    bridge: Bridge,
    hostname: str,
    entries: Mapping[str, Any] | None,
    call_handlers: Callable[[Callable[[], None]], None] = operator.call,
) -> Generator[None]:
    """Run the services during the block.

    `entries` are those of `beat_schedule` that are not routines, or None if `celery beat` sends the periodic tasks.
    `call_handlers` runs the code that calls the application's handlers.
    """

    def report() -> float:
        if not report_next_ending(bridge, hostname, call_handlers):
            return POLL_SECONDS
        close_thread_connections()
        return 0

    def report_remaining() -> None:
        for _ in range(MAX_REPORTS_AT_EXIT):
            if report():
                return

    def prune() -> float:
        has_more = bridge.change(lambda store: store.prune_adapter_rows(PRUNE_BATCH))
        return POLL_SECONDS / 10 if has_more else PRUNE_SECONDS

    def follow_limits() -> float:
        load_operator_limits(bridge)
        return LIMITS_SECONDS

    with suppress(StoreError):
        follow_limits()  # A worker that starts must not let its first jobs through.
    with ExitStack() as stack:
        stack.enter_context(repeating("reading the limits of tasks", follow_limits))
        stack.enter_context(repeating("reporting ended jobs to Celery", report, report_remaining))
        stack.enter_context(repeating("deleting expired results", prune))
        if entries is not None and (entries or own_scheduler(bridge.celery)):
            beat = HostedBeat(bridge, entries)
            stack.enter_context(repeating("Celery's scheduler", beat.tick, beat.close))
        yield


@contextmanager
def repeating(name: str, step: Callable[[], float], finish: Callable[[], None] = lambda: None) -> Generator[None]:
    """Call `step` in a thread until the block ends. It returns the seconds to wait before its next call."""
    stopping = Event()

    def attempt(call: Callable[[], float | None]) -> float:
        try:
            return call() or 0
        except StoreUnavailable:
            pass  # The worker logs the outage.
        except Exception:  # noqa: BLE001  the application's handlers may raise anything
            get_logger("relet.celery").exception("%s has failed, and will be tried again", name)
        close_thread_connections()
        return PAUSE_AFTER_ERROR_SECONDS

    def loop() -> None:
        while not stopping.wait(attempt(step)):
            pass
        attempt(finish)
        close_thread_connections()

    thread = Thread(target=loop, name="relet-celery", daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join()
