"""Burst mode: end a worker once it has run everything that is due.

The worker is finished when several rounds in a row find no job. A round runs each maintenance task that can make a job
ready, and then scans all of the worker's queues from their start.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import closing, suppress
from typing import NamedTuple, Protocol

from relet.errors import StoreError
from relet.maintain.runner import MaintenanceRunner
from relet.maintain.tasks import BATCH_PAUSE_US
from relet.runtime.clock import MS, SECOND, Clock
from relet.store.port.store import Store
from relet.work.claiming.consumer import Consumer
from relet.work.consumer_thread import ConsumerThread

QUIET_ROUNDS = 3
"""The number of consecutive checks that must find no job before a `--burst` worker exits.

One is not enough, because a maintenance task may create work for another that has already run.
"""

RATE_WAIT_US = 65 * SECOND
"""How long after its last job a `--burst` worker waits for rate-limited jobs before it exits.

This is long enough for any per-minute rate limit.
"""

POLL_US = 20 * MS


class BurstParts(NamedTuple):
    """The worker threads that burst mode (run all due jobs, then exit) uses to check for remaining work."""

    consumer_thread: ConsumerThread
    maintenance: MaintenanceRunner


class BurstWorker(Protocol):
    """The parts of `Worker` that are needed to run all due jobs and then exit (burst mode)."""

    @property
    def is_draining(self) -> bool: ...
    def burst_parts(self) -> Sequence[BurstParts]: ...
    def drain(self) -> None: ...
    def wait(self, timeout: float) -> bool: ...


class Burst:
    """The state of burst mode, in which a worker runs all due jobs and then exits.

    It is kept outside the worker, because the process starts a new worker after a pause.
    """

    def __init__(self, patience_us: int) -> None:
        """Set up the state. The worker gives up if it runs no job and the store is unresponsive for `patience_us`."""
        self.patience_us = patience_us
        self.fired: set[str] = set()
        """The schedules that have already created a job.

        Each may do so only once, or a frequent schedule could keep a `--burst` worker from ever exiting.
        """
        self.is_complete = False
        """True if the worker has found that nothing is left to run."""
        self.store_failed = False
        """True if the worker gave up, because the store did not answer or maintenance kept failing."""


class BurstMonitor:
    """Watches a `--burst` worker from a separate thread, and shuts it down gracefully when no due jobs are left."""

    def __init__(self, burst: Burst, worker: BurstWorker, open_store: Callable[[], Store], clock: Clock) -> None:
        self._burst = burst
        self._worker = worker
        self._open_store = open_store
        self._clock = clock
        self._worked_at = self._answered_at = clock.steady()

    def run(self) -> None:
        """Block until no due jobs are left, or the worker is stopped for another reason."""
        try:
            self._burst.is_complete = self._wait_until_finished()
        except TimeoutError:
            self._burst.store_failed = True
        finally:
            self._worker.drain()

    def _wait_until_finished(self) -> bool:
        """Wait until no due jobs are left. Return False if the worker is stopped first. Raises TimeoutError."""
        quiet_rounds = 0
        while self._wait_for(self._holds_no_jobs):
            claimed = self._claimed()
            is_quiet = all(self._round(parts) for parts in self._worker.burst_parts())
            if self._claimed() != claimed:
                self._worked_at = self._clock.steady()
                is_quiet = False
            quiet_rounds = quiet_rounds + 1 if is_quiet else 0
            if quiet_rounds < QUIET_ROUNDS:
                continue
            wait_us = self._rate_wait_us()
            # Check once more before exiting, because a rate limit may have just released its last waiting job.
            if wait_us is None and self._round(self._worker.burst_parts()[0]) and self._claimed() == claimed:
                return True
            quiet_rounds = 0
            self._worker.wait(min(wait_us or 0, SECOND) / SECOND)
        return False

    def _round(self, parts: BurstParts) -> bool:
        """Run maintenance and scan the queues. Return False if maintenance has more to do, or the worker is stopping."""
        sweep = parts.maintenance.sweep()
        if not self._wait_for(sweep.done):
            return False
        result = sweep.result()
        if result.failed:
            self._worker.wait(1)
            return False
        parts.consumer_thread.post(lambda consumer, _: consumer.rescan())
        if not self._wait_for(lambda: self._ask(parts, lambda consumer: consumer.is_idle)):
            return False
        self._answered_at = self._clock.steady()
        if result.has_more_work:
            self._worker.wait(BATCH_PAUSE_US / SECOND)
        return not result.has_more_work

    def _ask(self, parts: BurstParts, question: Callable[[Consumer], bool]) -> bool:
        """Call `question` in the thread that claims jobs, between two store calls, and return its result."""
        answer: Future[bool] = Future()
        parts.consumer_thread.post(lambda consumer, _: answer.set_result(question(consumer)))
        return self._wait_for(answer.done) and answer.result()

    def _wait_for(self, condition: Callable[[], bool]) -> bool:
        """Wait until the condition holds. Return False if the worker is stopping instead.

        Raises TimeoutError if the worker neither runs a job nor completes a check for work within `Burst.patience_us`.
        """
        pause_us = MS
        claimed = self._claimed()
        while not self._worker.is_draining:
            now = self._clock.steady()
            if self._claimed() != claimed or any(
                parts.consumer_thread.has_runs for parts in self._worker.burst_parts()
            ):
                claimed = self._claimed()
                self._worked_at = self._answered_at = now
            if now - self._answered_at > self._burst.patience_us:
                raise TimeoutError
            if condition():
                return True
            self._worker.wait(pause_us / SECOND)
            pause_us = min(2 * pause_us, POLL_US)
        return False

    def _holds_no_jobs(self) -> bool:
        return not any(parts.consumer_thread.consumer.held for parts in self._worker.burst_parts())

    def _claimed(self) -> int:
        return sum(parts.consumer_thread.consumer.claimed for parts in self._worker.burst_parts())

    def _rate_wait_us(self) -> int | None:
        """Return the time until a rate limit admits a waiting job, or None if that is too far off to wait for."""
        rate_limited = self._worker.burst_parts()[0].consumer_thread.consumer.limits.rate_ends.copy()
        with suppress(StoreError), closing(self._open_store()) as store:
            times = [at for queue, at in rate_limited.items() if store.insights.queue(queue, 1).ready]
            if (admission_at := store.next_admission()) is not None:
                times.append(admission_at)
            if not times:
                return None
            wait_us = max(0, min(times) - store.now())
            return wait_us if self._clock.steady() + wait_us <= self._worked_at + RATE_WAIT_US else None
        return SECOND  # The store call failed, so check again in a second.
