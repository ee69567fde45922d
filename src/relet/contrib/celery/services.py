"""The background work of a worker's main process: reporting ended jobs, expiring results, following limits, and Beat."""

from __future__ import annotations

import operator
from collections.abc import Callable, Generator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from threading import Event
from typing import Any

from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.history import forgotten_key, has_backend, read_last_run, stored_success
from relet.contrib.celery.jobs import load_operator_limits
from relet.contrib.celery.messages import unpack
from relet.contrib.celery.reporting import send_to_sentry
from relet.contrib.celery.schedules import HostedBeat, own_scheduler, start_scheduler
from relet.errors import PayloadError, StoreError, StoreUnavailable
from relet.formats.envelope import require_decrypted
from relet.formats.ids import id_text
from relet.introspection import celery as internals
from relet.introspection.celery import exceptions, kombu_errors
from relet.job.job import options_of
from relet.job.outcome import Ended
from relet.job.state import State
from relet.logs import get_logger
from relet.runtime.clock import SECOND
from relet.runtime.threads import Thread
from relet.store.jobs.adapters import erase_result, schedule_end_notice
from relet.store.port.rows import JobRow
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

    is_original = False

    def may_act() -> bool:
        """Return False while the store is a copy, which must neither call handlers nor send periodic tasks."""
        nonlocal is_original
        is_original = is_original or not bridge.read(lambda store: store.insights.is_copy())
        return is_original

    def report() -> float:
        if not may_act() or not report_next_ending(bridge, hostname, call_handlers):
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
            beat = HostedBeat(bridge, partial(start_scheduler, bridge, entries))
            stack.enter_context(
                repeating("Celery's scheduler", lambda: beat.tick() if may_act() else POLL_SECONDS, beat.close)
            )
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


# ── Reporting ended jobs ──────────────────────────────────────────────────────────────────────────────────────────────
HOLD_US = 30 * SECOND
"""The time after which a report is repeated, if its worker has died or the result backend has failed."""


def report_next_ending(bridge: Bridge, hostname: str, call: Callable[[Callable[[], None]], None]) -> bool:
    """Report the end of one job, through `call`. Return False if none is waiting.

    This tells Celery about jobs that have ended outside their task, for example by a cancel or a timeout.
    """
    job_id = bridge.change(lambda store: store.take_end_notice(bridge.celery.tasks, HOLD_US))
    if job_id is None:
        return False
    job = bridge.read(lambda store: store.insights.job(job_id))
    if job is not None and job.state in (State.CANCELLED, State.DEAD):
        call(partial(_report, bridge, job, hostname))
    elif job is not None and bridge.get(forgotten_key(job_id)) is not None:
        if job.state is State.RUNNING:
            bridge.write(partial(schedule_end_notice, job_id, SECOND))
            return True
        bridge.write(partial(erase_result, job_id))
    bridge.change(lambda store: store.delete_end_notice(job_id))
    return True


def celery_id(job: JobRow) -> str:
    """Return the id by which Celery knows a job."""
    return options_of(job.options).external_id or id_text(job.id)


def _report(bridge: Bridge, job: JobRow, hostname: str) -> None:
    last = read_last_run(bridge, job.id)
    task = bridge.celery.tasks[job.task]
    if (last.is_final and last.starts == job.starts) or stored_success(
        task, celery_id(job), job.created_at
    ) is not None:
        return
    try:
        message = unpack(last.retry or require_decrypted(job.args, "The arguments"), job.queue)
        message = message.addressed(job.task, celery_id(job))
        request = internals.new_request(task, message.delivered(bridge.celery), hostname)
    except (PayloadError, kombu_errors.KombuError, exceptions.InvalidTaskError) as error:
        _report_unreadable(task, job, error)
        return
    if job.state is State.CANCELLED:
        internals.report_revoked(request, terminated=job.starts > last.starts)
        return
    if _has_timed_out(bridge, job):
        seconds = message.time_limit or task.time_limit or task.app.conf.task_time_limit
        failure = exceptions.TimeLimitExceeded(seconds)
        report = partial(internals.report_timeout, request, seconds)
    else:
        failure = exceptions.WorkerLostError(job.error)
        report = partial(internals.report_lost, request, failure, may_requeue=False)
    _report_once(report, task, request.id)
    send_to_sentry(job.task, request.id, failure)


def _report_once(report: Callable[[], None], task: Any, task_id: str) -> None:
    """Report a failure. An error propagates, which repeats the report, only if the result backend is down."""
    try:
        report()
    except Exception:  # noqa: BLE001  the application's handlers may raise anything
        if has_backend(task):
            task.backend.get_state(task_id)
        get_logger("relet.celery").exception("a failure handler of %s has failed", task.name)


def _has_timed_out(bridge: Bridge, job: JobRow) -> bool:
    attempts = bridge.read(lambda store: store.insights.attempts(job.id))
    return bool(attempts) and attempts[-1].outcome == Ended.TIMEOUT


def _report_unreadable(task: Any, job: JobRow, error: Exception) -> None:
    if job.state is State.CANCELLED:
        task.backend.mark_as_revoked(celery_id(job), "revoked")
    else:
        send_to_sentry(job.task, celery_id(job), error)
        task.backend.mark_as_failure(celery_id(job), error)
