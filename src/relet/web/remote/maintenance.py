"""Run maintenance tasks on behalf of remote workers, and wake their long polls when jobs arrive.

Python workers normally make retries ready, create the jobs of schedules and requeue the jobs of dead workers. If there
are only remote workers, the server has to do that.

One thread and one store connection listen for new jobs for all long polls.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Generator
from contextlib import closing, contextmanager, suppress
from threading import Event

from msgspec.structs import replace

from relet.app.inbox import InboxJobs
from relet.errors import StoreError
from relet.maintain.inbox import ProcessInbox
from relet.maintain.metrics import WriteMetrics
from relet.maintain.pending_check import PendingCheck
from relet.maintain.protocol import NotifyWork
from relet.maintain.reclaim import report_reclaimed
from relet.maintain.runner import MaintenanceRunner
from relet.rules.retention import Retention
from relet.runtime.clock import DAY, MS, SECOND, Clock, Ids, SystemClock, jitter
from relet.runtime.events import Emitter
from relet.runtime.threads import Thread
from relet.settings import Settings
from relet.store.connections.connectivity import Connectivity
from relet.store.port.store import Store
from relet.web.remote.server import RemoteServer
from relet.work.maintenance import sessionless_tasks
from relet.work.system.wakeup import Wake
from relet.work.webhooks.worker import WebhookWorker
from relet.work.worker import Worker

RETENTION = ("keep_finished", "keep_dead", "keep_audit")
FOREVER_US = 50 * 365 * DAY


class RemoteMaintenance:
    """The background threads of a server that has remote workers. They run from construction until `close`."""

    def __init__(self, server: RemoteServer) -> None:
        app = server.app
        emit = server.emit
        settings = server.app.settings
        clock = SystemClock()
        self.waiters = Waiters(app.open_store)
        self._webhooks = WebhookWorker(Worker, settings, clock, emit)
        pending_check = PendingCheck(settings.poll_us, clock, server.stats.totals, tasks=app.tasks)
        tasks = [
            pending_check,
            ReclaimWhenReachable(settings.heartbeat_us, clock, self.waiters.notify, emit),
            *sessionless_tasks(
                _without_default_retention(settings),
                app.clock,
                self.waiters.notify,
                self._webhooks.start,
                emit,
                declared_tasks=app.tasks,
            ),
            ProcessInbox(InboxJobs(app.tasks, Ids(app.clock), app.clock), self.waiters.notify, emit),
            WriteMetrics(
                server.stats, settings.worker, settings.health_rules, clock, emit, pending_check=pending_check
            ),
        ]
        self._runner = MaintenanceRunner(tasks, app.open_store, clock, jitter(), Connectivity(clock, emit), emit)
        self._runner.start()

    def close(self) -> None:
        self._runner.finish(5 * SECOND)
        self._webhooks.drain(1)
        self._webhooks.wait(5)
        self.waiters.close()


def given_retention(settings: Settings) -> Retention:
    """Return the retention periods that were set for this server, which its remote workers record as theirs."""
    finished, dead, audit = (getattr(settings, f"{name}_us") if name in settings.given else 0 for name in RETENTION)
    return Retention(finished, dead, audit)


def _without_default_retention(settings: Settings) -> Settings:
    """Return a copy of the settings in which every unset retention period means "keep forever".

    Otherwise the HTTP server would apply the default periods, and could delete data that the workers are configured to
    keep. The server must still run the cleanup, because that also creates PostgreSQL's table partitions.
    """
    return replace(settings, **{f"{name}_us": FOREVER_US for name in RETENTION if name not in settings.given})


class ReclaimWhenReachable:
    """A maintenance task that requeues the jobs of workers whose lease has expired.

    Remote workers cannot renew their leases while this server or the store is down. So after such downtime, the task
    first waits one heartbeat interval to let them renew.
    """

    name = "reclaim"
    every_us = SECOND
    OUTAGE_GAP_US = 5 * SECOND
    """If the check for expired leases has not run for this long, the server or the database is assumed to have been down."""

    def __init__(self, heartbeat_us: int, clock: Clock, work: NotifyWork, emit: Emitter) -> None:
        self._heartbeat_us = heartbeat_us
        self._clock = clock
        self._work = work
        self._emit = emit
        self._reachable_since = self._last_run_at = clock.steady()

    def run(self, store: Store) -> int | None:
        store.now()  # Check the connection first. This call raises an error while the store is unreachable.
        now = self._clock.steady()
        if now - self._last_run_at > self.OUTAGE_GAP_US:
            self._reachable_since = now
        self._last_run_at = now
        if now - self._reachable_since >= self._heartbeat_us:
            report_reclaimed(store.reclaim_expired(), "its lease has lapsed", self._work, self._emit)
        return None


# ── Waking long polls ──


POLL_US = 250 * MS
"""The polling interval for stores that send no notifications."""
RECHECK_US = 50 * MS
"""How long after a notification to check once more, for transactions that were still committing and sent none."""
PAUSE_S = 0.005
"""The pause after each check for new jobs. It limits CPU use when many arrive that no remote worker is waiting for."""


class Waiters:
    """Wakes the HTTP requests in which remote workers wait for new jobs.

    A wake-up may be missed or spurious, so each waiting request also polls the store periodically.
    """

    def __init__(self, open_store: Callable[[], Store]) -> None:
        self._open_store = open_store
        self._waiting: dict[asyncio.Event, tuple[asyncio.AbstractEventLoop, frozenset[str]]] = {}
        self._wake = Wake()
        self._closed = Event()
        self._thread = Thread(target=self._serve, name="relet-remote-notifier", daemon=True)
        self._thread.start()

    @contextmanager
    def watching(self, queues: Collection[str]) -> Generator[asyncio.Event]:
        """Yield an event that is set whenever one of these queues may have new jobs."""
        event = asyncio.Event()
        self._waiting[event] = asyncio.get_running_loop(), frozenset(queues)
        try:
            yield event
        finally:
            del self._waiting[event]

    def notify(self, *, again: bool = False) -> None:  # noqa: ARG002  no queue position is cached here
        """Wake the remote workers' waiting requests, because new jobs are ready. Safe to call from any thread."""
        self._wake.set()

    def close(self) -> None:
        """Stop the listener thread."""
        self._closed.set()
        self._wake.set()
        self._thread.join(5)

    def _serve(self) -> None:
        with closing(self._wake):
            while not self._closed.is_set():
                with suppress(StoreError), closing(self._open_store()) as store:
                    self._listen(store)
                self._closed.wait(1)

    def _listen(self, store: Store) -> None:
        notifier = store.notifier()
        was_notified = False
        while not self._closed.wait(PAUSE_S):
            if notifier is None:
                self._wake.wait(POLL_US)
            elif notifier.take():
                was_notified = True
            else:
                self._wake.wait(RECHECK_US if was_notified else 5 * SECOND, (notifier.fileno(),))
                was_notified = bool(notifier.take())
            if self._waiting:
                self._wake_requests({queue for queue, _ in store.ranks(())})

    def _wake_requests(self, ready: set[str]) -> None:
        for event, (loop, queues) in self._waiting.copy().items():
            if not ready.isdisjoint(queues):
                with suppress(RuntimeError):  # The request's event loop has been closed.
                    loop.call_soon_threadsafe(event.set)
