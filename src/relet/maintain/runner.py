"""The thread that runs periodic housekeeping, such as deleting old jobs, on its own database connection."""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from threading import Condition, Lock
from typing import NamedTuple

from relet.errors import StoreError
from relet.formats.textsafe import describe, stack_of
from relet.maintain.pending_check import PendingCheck
from relet.maintain.promote import Promote
from relet.maintain.protocol import BATCH_PAUSE_US, MaintenanceTask
from relet.maintain.reclaim import EXIT_CAUSE_WAIT_US, Reclaim, ReclaimLocal
from relet.maintain.schedules import FireSchedules
from relet.runtime.clock import FAR_FUTURE, MS, SECOND, Clock, Rng
from relet.runtime.events import Emitter
from relet.runtime.threads import Thread
from relet.store.connections.connectivity import Connectivity, mark_worker_thread
from relet.store.db.quarantine import Quarantine
from relet.store.port.isolation import Isolation
from relet.store.port.store import Store, close_quietly

FIRST_RETRY_US = SECOND // 5
MAX_TASK_RETRY_US = 5 * SECOND
FALLBACK_INTERVAL_US = 600 * SECOND
"""How often a maintenance task runs even without pending work, in case `PendingCheck` has missed some."""
_SWEEP = "sweep"
"""The name under which `MaintenanceRunner.sweep` is scheduled."""


class SweepResult(NamedTuple):
    has_more_work: bool
    failed: bool
    is_sparing_jobs: bool
    """Whether jobs with an expired lease will be requeued soon, unless their worker comes back."""


class MaintenanceRunner:
    """Runs housekeeping tasks, such as deleting old jobs, at startup and then at their intervals with some jitter.

    Some tasks have a `runs_when` attribute, and sleep until there is work for them. If `tasks` includes any of these,
    it must also include `PendingCheck`, which polls for that work.
    """

    def __init__(
        self,
        tasks: Sequence[MaintenanceTask],
        open_store: Callable[[], Store],
        clock: Clock,
        rng: Rng,
        connectivity: Connectivity,
        emit: Emitter,
    ) -> None:
        self._tasks = {task.name: task for task in tasks}
        self._open_store = open_store
        self._clock = clock
        self._rng = rng
        self._connectivity = connectivity
        self._emit = emit
        self._due: dict[str, int] = {}
        self._runs_when = {task.name: kind for task in tasks if (kind := getattr(task, "runs_when", None))}
        self._waiting_for_work: dict[str, int] = {}
        """The earliest next run time of each maintenance task that is sleeping until it has work."""
        self._retry_us: dict[str, int] = {}
        """The current retry delay of each maintenance task whose last run failed."""
        self._quarantines = {task.name: Quarantine(task.name, clock, emit) for task in tasks}
        self._store: Store | None = None
        self._store_lock = Lock()
        self._borrower_waiting = Lock()
        """A lock that lets the heartbeat thread go first when it wants to borrow the maintenance database connection.

        The heartbeat thread holds this lock while it waits for the running maintenance task to finish. The next
        maintenance task must acquire the same lock before it starts, and so cannot jump ahead.
        """
        self._changed = Condition()
        self._paused = False
        self._finished = False
        self._sweep: Future[SweepResult] = Future()
        self._thread = Thread(target=self._serve, name="relet-maintenance", daemon=True)

    def start(self) -> None:
        """Start the thread. Repeated calls do nothing."""
        if self._thread.ident is None and not self._finished:
            now = self._clock.steady()
            with self._changed:
                self._due = dict.fromkeys([*self._tasks, *self._due], now)
            self._thread.start()

    def expedite(self, name: str, in_us: int) -> None:
        """Run the named maintenance task within `in_us` microseconds at the latest. Safe to call from any thread."""
        if name not in self._tasks and name != _SWEEP:
            return
        at = self._clock.steady() + in_us
        with self._changed:
            if at < self._due.get(name, FAR_FUTURE):
                self._due[name] = at
                self._changed.notify()

    def sweep(self) -> Future[SweepResult]:
        """Ask the thread for a sweep, which is one run of every maintenance task that can make jobs ready.

        The thread first runs any maintenance that is already due. The sweep then runs even if no work is expected.
        Wait for the returned future before calling this again.
        """
        self._sweep = Future()
        self.expedite(_SWEEP, 0)
        return self._sweep

    def pause(self, timeout_us: int) -> bool:
        """Pause maintenance, and wait until its database connection is idle.

        Returns False if the connection is still busy after `timeout_us`. No new maintenance task starts during the
        pause, but other threads may still use the connection.
        """
        with self._changed:
            self._paused = True
        if is_free := self._store_lock.acquire(timeout=timeout_us / SECOND):
            self._store_lock.release()
        return is_free

    def finish(self, timeout_us: int) -> None:
        """Stop the maintenance thread after its current task, and wait for that for at most `timeout_us`."""
        with self._changed:
            self._finished = True
            self._changed.notify()
        if self._thread.ident is not None:
            self._thread.join(timeout_us / SECOND)

    @contextmanager
    def lend_store(self, timeout_us: int, is_urgent: bool = False) -> Generator[Store | None]:
        """Let another thread use the maintenance thread's database connection during the block. Raises StoreError.

        Yields None if the connection is still busy after `timeout_us`, or if maintenance has stopped.

        Pass `is_urgent=True` to cancel the SQL statement that is running on the connection, instead of waiting for it.
        The interrupted maintenance task runs again later.
        """
        with self._borrower_waiting:
            if is_urgent and self._store_lock.locked() and (store := self._store) is not None:
                store.interrupt()
            is_free = self._store_lock.acquire(timeout=timeout_us / SECOND)
        if not is_free:
            yield None
            return
        try:
            yield None if self._finished else self._store_with(Isolation())
        finally:
            self._store_lock.release()

    def _store_with(self, isolation: Isolation) -> Store:
        mark_worker_thread()
        if self._store is None:
            self._store = self._open_store()
        self._store.isolation = isolation
        return self._store

    def _serve(self) -> None:
        while (name := self._next()) is not None:
            if name == _SWEEP:
                self._sweep.set_result(self._run_sweep())
                continue
            task = self._tasks[name]
            delay_us = self.run_once(task)
            with self._changed:
                self._schedule(task, delay_us)
        self._close()

    def _run_sweep(self) -> SweepResult:
        names = [name for name in self._tasks if name in self._runs_when or name in (Reclaim.name, ReclaimLocal.name)]
        delays = {name: self.run_once(self._tasks[name]) for name in names}
        has_more_work = any(_has_more_work(name, delay_us) for name, delay_us in delays.items())
        failed = not self._retry_us.keys().isdisjoint(names)
        reclaim = self._tasks.get(Reclaim.name)
        return SweepResult(has_more_work, failed, isinstance(reclaim, Reclaim) and reclaim.is_sparing_jobs)

    def _schedule(self, task: MaintenanceTask, delay_us: int | None) -> None:
        """Schedule a task's next run, unless it is already scheduled to run sooner.

        After `PendingCheck` has run, also schedule the tasks for which it found work.
        """
        name = task.name
        now = self._clock.steady()
        at = now + (task.every_us - self._rng.randint(0, task.every_us // 10) if delay_us is None else delay_us)
        if delay_us is None and name in self._runs_when:
            self._waiting_for_work[name] = at
            at = now + FALLBACK_INTERVAL_US
        self._due[name] = min(self._due[name], at)
        if isinstance(task, PendingCheck):
            for waiting_name, earliest in self._waiting_for_work.items():
                if self._runs_when[waiting_name] in task.pending:
                    self._due[waiting_name] = min(self._due[waiting_name], max(earliest, now))

    def _next(self) -> str | None:
        """Wait until a maintenance task is due, mark it as started, and return its name. Return None at shutdown."""
        with self._changed:
            while not self._finished:
                name = min(self._due, key=self._due.__getitem__)
                wait = self._due[name] - self._clock.steady()
                if wait <= 0 and not self._paused:
                    self._due[name] = FAR_FUTURE
                    self._waiting_for_work.pop(name, None)
                    return name
                self._changed.wait(None if self._paused else wait / SECOND)
        return None

    def run_once(self, task: MaintenanceTask) -> int | None:
        """Run one maintenance task in the calling thread, and report its errors.

        Return the delay until its next run, or None for its usual interval.
        """
        began = self._clock.steady()
        quarantine = self._quarantines[task.name]
        with self._borrower_waiting:
            # If another thread is waiting to borrow the database connection, it goes first.
            pass
        try:
            with self._store_lock:
                store = self._store_with(quarantine)
                with quarantine.run():
                    delay_us = task.run(store)
        except Exception as error:  # noqa: BLE001  one failing task must not stop the others
            if not self._connectivity.record_failure(error, began):
                self._emit("chore.failed", name=task.name, error=describe(error), stack=stack_of(error))
            # After a store error, close a local database file, so that the next maintenance task reopens it.
            # Keep a PostgreSQL connection, because it reconnects by itself.
            # The heartbeat thread may also need that connection if the server has no free ones.
            if isinstance(error, StoreError) and self._store is not None and self._store.has_single_writer:
                self._close()
            retry_us = min(2 * self._retry_us.get(task.name, FIRST_RETRY_US), MAX_TASK_RETRY_US)
            self._retry_us[task.name] = retry_us
            return self._rng.randint(retry_us // 2, retry_us)
        self._retry_us.pop(task.name, None)
        if quarantine.more_work:
            return BATCH_PAUSE_US if delay_us is None else min(delay_us, BATCH_PAUSE_US)
        return delay_us

    def _close(self) -> None:
        with self._store_lock:
            store, self._store = self._store, None
        close_quietly(store)


def _has_more_work(name: str, delay_us: int | None) -> bool:
    """Return whether a maintenance task has more work to do, judging by how soon it asked to run again."""
    # `Promote` and `FireSchedules` sleep until the next job is due, so short sleeps are normal for them.
    # They count as having more work only if they ask to run again within a millisecond.
    longest_pause_us = MS if name in (Promote.name, FireSchedules.name) else EXIT_CAUSE_WAIT_US
    return delay_us is not None and delay_us <= longest_pause_us
