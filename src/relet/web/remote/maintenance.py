"""Maintenance tasks that the server runs on behalf of its remote workers.

Python workers normally make retries ready, create the jobs of schedules and requeue the jobs of dead workers. If there
are only remote workers, the server has to do that.
"""

from __future__ import annotations

from msgspec.structs import replace

from relet.app.inbox import InboxJobs
from relet.maintain.inbox import ProcessInbox
from relet.maintain.metrics import WriteMetrics
from relet.maintain.pending_check import PendingCheck
from relet.maintain.runner import MaintenanceRunner
from relet.maintain.tasks import NotifyWork, report_reclaimed
from relet.rules.retention import Retention
from relet.runtime.clock import DAY, SECOND, Clock, Ids, SystemClock, jitter
from relet.runtime.events import Emitter
from relet.settings import Settings
from relet.store.connections.connectivity import Connectivity
from relet.store.port.store import Store
from relet.web.remote.server import RemoteServer
from relet.web.remote.waiting import Waiters
from relet.work.maintenance import sessionless_tasks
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
        """Stop the background threads."""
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
