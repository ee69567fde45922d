"""Answer Celery's `revoke`, `purge` and `inspect` from the store, without asking the workers."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any, cast

from relet.app import App
from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.history import has_backend, revoked_key
from relet.contrib.celery.messages import Route, node_name, unpack
from relet.contrib.celery.run import CURRENT_RUN, request_signal
from relet.contrib.celery.services import celery_id
from relet.errors import ReletError, UsageError
from relet.formats.envelope import require_decrypted
from relet.formats.moment import from_at, time_text
from relet.introspection.celery import control, kombu_errors, states
from relet.job.state import State
from relet.operations import queues
from relet.operations.python import run_operation
from relet.records.workers import WorkerInfo
from relet.rules.monitoring.run_conditions import serves
from relet.runtime.clock import SECOND
from relet.store.port.rows import JobFilter, JobRow

MAX_LISTED = 1000
_QUESTIONS = (
    "ping",
    "registered",
    "active",
    "scheduled",
    "reserved",
    "revoked",
    "stats",
    "active_queues",
    "query_task",
)
_NOT_RUNNING = (states.PENDING, states.RECEIVED, states.RETRY)
_FOR_STORE = ("revoke", "terminate", "revoked", "scheduled", "rate_limit")
"""The commands about waiting jobs, which no worker holds. `rate_limit` is refused, because the store applies the limits."""
_INSTEAD = {
    "revoke_by_stamped_headers": "Keep the ids of the tasks, and pass them to revoke().",
    "rate_limit": "Use `relet limits set TASK --rate 10/min`.",
    "add_consumer": "Use `relet queues resume`, or start a worker for the queue.",
    "cancel_consumer": "Use `relet queues pause`.",
    "shutdown": "Use `relet workers drain`.",
}


def purge_queues(app: App, names: Iterable[str]) -> int:
    """Cancel the jobs that wait in these queues now, and return their number.

    Relet's deliveries are spared, and so are flows with steps to undo, because neither is a Celery task.
    """
    with app._shared_store.use("read") as store:
        began = time_text(store.now())
    purge = partial(run_operation, app, queues.purge, as_of=began, spare_deliveries=True, spare_flows=True)
    return sum(purge(name=name).purged for name in names)


class Control(control.Control):
    """The application's `control`."""

    app: Any

    def purge(self, connection: object = None) -> int:  # noqa: ARG002  Celery's signature
        """Cancel the waiting jobs in the application's queues, and return their number."""
        return purge_queues(self.app.relet_adapter.bridge.app, self.app.amqp.queues)

    discard_all = purge

    def broadcast(self, command: str, arguments: Any = None, destination: Any = None, **options: Any) -> Any:
        """Carry out a command, and return one reply for each worker. Raises UsageError for other commands."""
        bridge: Bridge = self.app.relet_adapter.bridge
        arguments = options | dict[str, Any](arguments or ())
        if command in ("revoke", "terminate"):
            terminates = arguments.get("terminate", command == "terminate")
            for task_id in _as_list(arguments["task_id"]):
                _revoke(bridge, task_id, (arguments.get("signal") or "SIGTERM") if terminates else None)
            if not options.get("reply"):
                return None
            command = "ping"
        if command == "hello":  # A Celery worker that drains the old broker greets its peers.
            return []
        if command not in _QUESTIONS:
            instead = _INSTEAD.get(command, "Use Relet's commands or its dashboard.")
            raise UsageError(f"Relet does not support Celery's command {command}. Nothing was done. {instead}")
        inspection = Inspection(bridge, arguments)
        replies = [{name: getattr(inspection, command)(worker)} for name, worker in inspection.addressed(destination)]
        for reply in replies if options.get("callback") else ():
            options["callback"](reply)
        return replies[: options.get("limit")]


class HostedControl(Control):
    """The application's `control` under the loader. It passes on to Celery's workers what the store cannot do."""

    def broadcast(self, command: str, *args: Any, **options: Any) -> Any:  # pyright: ignore[reportIncompatibleMethodOverride]  it passes all arguments on
        is_for_store = command in _FOR_STORE and not self.app.has_test_worker
        return (Control if is_for_store else control.Control).broadcast(self, command, *args, **options)


def _as_list(value: Any) -> list[str]:
    is_many = isinstance(value, Iterable) and not isinstance(value, str)
    return [str(each) for each in cast("Iterable[object]", value if is_many else [value]) if each is not None]


def _revoke(bridge: Bridge, task_id: str, signal: str | int | None) -> None:
    """Revoke a task. A running one is interrupted only if a signal is given."""
    backend = bridge.celery.backend
    if getattr(backend, "is_failing_chord", False):  # Its body must still run if the failed member is retried.
        return
    if (connection := bridge.blocking_transaction()) is not None:
        connection.on_commit(partial(_revoke, bridge, task_id, signal))
        return
    jobs = bridge.jobs_of(task_id)
    cancelled = [_cancel(bridge, job, signal) for job in jobs if not job.state.ended]
    if not jobs or not all(cancelled):
        bridge.put(revoked_key(task_id), "")
    # The state is stored at once. A worker then tells the task's chord, and sends the signal.
    # Inside a task, Celery revokes the body of a failed chord just before it stores the real error.
    is_unsent = not jobs and CURRENT_RUN.get(None) is None and has_backend(bridge.celery)
    if any(cancelled) or (is_unsent and bridge.celery.AsyncResult(task_id).state in _NOT_RUNNING):
        backend.mark_as_revoked(task_id, "terminated" if signal else "revoked")


def _cancel(bridge: Bridge, job: JobRow, signal: str | int | None) -> bool:
    if signal:
        request_signal(bridge, job.id, signal)
        return bridge.app.cancel(job.id.hex(), "revoked")
    return job.state is not State.RUNNING and bridge.change(
        lambda store: store.cancel_unless_running(job.id, "revoked", "celery")
    )


class Inspection:
    """The answers to one `inspect` call. Each public method returns the reply of one worker."""

    def __init__(self, bridge: Bridge, arguments: dict[str, Any]) -> None:
        self._bridge = bridge
        self._arguments = arguments
        self._workers = [worker for worker in bridge.app.workers.list() if worker.live]

    def addressed(self, destination: object) -> list[tuple[str, WorkerInfo]]:
        """Return the workers to ask, with their names. Celery's default name, `celery@HOST`, is understood too."""
        named = {node_name(worker.name): worker for worker in self._workers}
        if not destination:
            return list(named.items())
        named |= {f"celery@{name}": worker for worker in self._workers for name in (worker.name, worker.host)}
        return [(name, named[name]) for name in _as_list(destination) if name in named]

    def ping(self, _worker: WorkerInfo) -> object:
        return {"ok": "pong"}

    def registered(self, worker: WorkerInfo) -> object:
        return sorted(name for name in worker.tasks if not name.startswith("celery."))

    def active(self, worker: WorkerInfo) -> object:
        return [self._describe(job, worker) for job in self._jobs(State.RUNNING, worker.name)]

    def reserved(self, _worker: WorkerInfo) -> list[object]:
        """Return nothing, because a worker takes a job only when it can start it."""
        return []

    def scheduled(self, worker: WorkerInfo) -> object:
        return [
            {"eta": from_at(job.run_at or 0).isoformat(), "priority": 6, "request": self._describe(job, worker)}
            for job in self._jobs(State.SCHEDULED)
            if self._holds(worker, job)
        ]

    def revoked(self, _worker: WorkerInfo) -> object:
        return [celery_id(job) for job in self._jobs(State.CANCELLED)]

    def query_task(self, worker: WorkerInfo) -> object:
        return {
            task_id: ["active" if job.state is State.RUNNING else "reserved", self._describe(job, worker)]
            for task_id in _as_list(self._arguments.get("ids"))
            for job in self._bridge.jobs_of(task_id)
            if not job.state.ended and self._holds(worker, job)
        }

    def stats(self, worker: WorkerInfo) -> object:
        return {
            "pid": worker.pid,
            "uptime": round((from_at(self._bridge.app.clock.now()) - worker.started_at).total_seconds()),
            "total": {"*": worker.done + worker.failed},
            "pool": {"max-concurrency": worker.slots},
            "prefetch_count": worker.slots,
            "broker": {"transport": "relet"},
        }

    def active_queues(self, worker: WorkerInfo) -> object:
        names = worker.queues or self._bridge.celery.amqp.queues
        return [{"name": name, "routing_key": name, "exchange": {"name": name, "type": "direct"}} for name in names]

    def _jobs(self, state: State, worker: str | None = None) -> list[JobRow]:
        wanted = JobFilter(state=state, worker=worker, limit=MAX_LISTED)
        return self._bridge.read(lambda store: store.insights.jobs(wanted))

    def _holds(self, worker: WorkerInfo, job: JobRow) -> bool:
        """Return whether to list a job under this worker. A waiting job goes to the first one that serves its queue."""
        if job.state is State.RUNNING:
            return job.worker == worker.name
        return worker is next((each for each in self._workers if serves(each.queues, job.queue)), None)

    def _describe(self, job: JobRow, worker: WorkerInfo) -> dict[str, Any]:
        args, kwargs, route = self._read_message(job)
        is_running = job.state is State.RUNNING
        return {
            "id": celery_id(job),
            "name": job.task,
            "type": job.task,
            "args": args,
            "kwargs": kwargs,
            "hostname": node_name(worker.name),
            "time_start": job.started_at / SECOND if is_running and job.started_at else None,
            "acknowledged": is_running,
            "delivery_info": route._asdict(),
            "worker_pid": worker.pid if is_running else None,
        }

    def _read_message(self, job: JobRow) -> tuple[object, object, Route]:
        try:
            message = unpack(require_decrypted(job.args, "The arguments"), job.queue)
            if self._arguments.get("safe"):
                return message.headers.get("argsrepr"), message.headers.get("kwargsrepr"), message.route
            args, kwargs, _ = message.delivered(self._bridge.celery).payload
        except (ReletError, kombu_errors.KombuError):
            return [], {}, Route("", job.queue)
        return args, kwargs, message.route
