"""State that one server process shares between all remote workers.

Only the store is authoritative, so any of this state may be lost without harm.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import lru_cache

from relet.app import App
from relet.errors import StoreUnavailable
from relet.job.job import Claim, ClaimKey
from relet.operations.operation import Invocation
from relet.runtime.clock import jitter
from relet.runtime.events import Emitter, tee
from relet.store.port.store import Store
from relet.web.remote.run import RemoteTask
from relet.work.registry import fingerprints_of
from relet.work.runs.field_check import FieldCheck
from relet.work.runs.stats import WorkerRunStats

CACHED_SESSIONS = 2048


@dataclass(slots=True)
class SessionCache:
    """Data about one remote worker that is cached between its requests, to avoid reading it from the store again.

    Requests of the same worker may overlap, so replace a field's value instead of modifying it in place.
    """

    claims: dict[ClaimKey, Claim] = field(default_factory=dict[ClaimKey, Claim])
    """The jobs that the worker has claimed and not yet finished, without their arguments."""
    cancelled_at: dict[bytes, int] = field(default_factory=dict[bytes, int])
    """For each cancelled job, when this server process first saw the cancellation. The grace period starts then."""
    limited: tuple[str, ...] = ()
    """The worker's queues that have a concurrency or rate limit."""
    wants_notifications: bool = False
    """Whether this worker is marked in the database as waiting for jobs, so that an enqueue sends a notification."""


class RemoteServer:
    """The state that a web server keeps for its remote workers: tasks, statistics and worker caches. Thread-safe."""

    def __init__(self, app: App, emit: Emitter) -> None:
        self.app = app
        self.stats = WorkerRunStats()
        self.emit = tee(emit, self.stats, app._dead_hooks)
        self.rng = jitter()
        self.field_check = FieldCheck()
        self.cache_of = lru_cache(CACHED_SESSIONS)(_new_cache)
        self._tasks: dict[str, RemoteTask] = {}
        self._has_recorded = False

    def record_fingerprints(self, store: Store) -> None:
        """Record the fingerprints of the remote tasks once. A session cannot, because it may outlive this server."""
        if not self._has_recorded:
            remote = {name: task for name, task in self.app.tasks.items() if self.offers(name)}
            store.record_fingerprints(fingerprints_of(remote))
            self._has_recorded = True

    def offers(self, name: str) -> bool:
        """Return whether remote workers may claim jobs of this task."""
        return name in self.app.tasks and self.app.tasks[name]._spec.executor == "remote"

    def task(self, name: str) -> RemoteTask:
        """Return the task of a job that a remote worker has claimed.

        Raises StoreUnavailable if this server's app lacks the task. That can happen if the worker got the job from
        another server.
        """
        if name not in self._tasks:
            if name not in self.app.tasks:
                raise StoreUnavailable(
                    f"The remote worker is running a job of the task {name!r}, but this server's app has no such task. "
                    "Nothing was done. If a deploy is in progress, send the request again."
                )
            self._tasks[name] = RemoteTask(self.app.tasks[name])
        return self._tasks[name]


def _new_cache(_session_id: bytes) -> SessionCache:
    return SessionCache()


class RemoteCall(Invocation, kw_only=True):
    """One request of a remote worker."""

    server: RemoteServer
