"""Register, deregister and authorize remote workers.

A worker's registration in the store is called its session. A remote worker's session is stored in the same way as a
Python worker's.

The server also saves the app's limits and scheduled tasks to the store, which remote workers cannot do themselves.
Python workers save them too, and their settings may differ from this server's. In that case the values from the Python
workers are kept.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from uuid import UUID

from msgspec.structs import replace

from relet.app import App
from relet.errors import LeaseLost, StoreUnavailable, UsageError
from relet.formats.envelope import NEED
from relet.formats.names import queue_name, worker_name
from relet.formats.suggest import nearest
from relet.job.requirements import offers
from relet.job.stored_texts import DECLARED_BY_WEB
from relet.maintain.declarations import KEEP_NOTHING, KeptNames, declare
from relet.maintain.schedules import report_declared_schedules
from relet.operations.perform import Forbidden
from relet.operations.visitor import Role, Visitor
from relet.records.record import decode_string_list
from relet.records.workers import NO_PID
from relet.rules.limits.limits import ROUTINES
from relet.runtime.clock import HOUR, SECOND
from relet.runtime.version import __version__
from relet.store.db.copies import COPY_ADVICE, IS_COPY
from relet.store.port.rows import SessionRow
from relet.store.port.store import Store
from relet.store.port.values import DeclareResult, SessionInfo
from relet.web.remote.maintenance import given_retention
from relet.web.remote.protocol import ClosedSession, NewSession, OpenedSession
from relet.web.remote.server import RemoteCall, RemoteServer
from relet.work.registry import timeouts_of
from relet.work.system.host import host_name


def open_session(call: RemoteCall, request: NewSession) -> OpenedSession:
    """Register a remote worker in the store, and return its session id and lease. Raises UsageError or Forbidden."""
    server = call.server
    app = call.server.app
    if reasons := unserved_reasons(server, request.tasks, filter(server.offers, request.tasks)):
        raise UsageError(reasons[0])
    tasks = tuple(sorted(set(request.tasks)))
    queues = tuple(sorted({*map(queue_name, request.queues)} or {app.tasks[name]._spec.queue for name in tasks}))
    _check_queues(call.visitor, queues)
    name = worker_name(request.worker)
    offered = tuple(sorted(offers(request.offers)))
    info = SessionInfo(
        app.ids.session(),
        name,
        host_name(),
        NO_PID,
        queues,
        tasks,
        offered,
        request.slots,
        version=__version__,
        timeouts=timeouts_of(app.tasks),
        retention=given_retention(app.settings),
    )
    lease_us = app.settings.lease_us if request.lease is None else round(request.lease * SECOND)
    refuse_copy(call)
    report_declared_schedules(declare_as_server(call.store, app), server.emit)
    server.record_fingerprints(call.store)
    call.store.open_session(info, lease_us)
    server.emit("worker.started", worker=name)
    return OpenedSession(UUID(bytes=info.id), lease_us / SECOND, lease_us // 3 / SECOND)


def refuse_copy(call: RemoteCall) -> None:
    """Raise StoreUnavailable while the store is a copy. That error makes a remote worker try again."""
    if not call.server.app._admits_worker(call.store):
        raise StoreUnavailable(f"No worker may run, because {IS_COPY}. Next: {COPY_ADVICE}")


def open_session_for_known_tasks(call: RemoteCall, worker: NewSession) -> tuple[UUID, list[str]]:
    """Open a session without the tasks that this server does not know. Return its id, and a warning for each of them.

    Raises StoreUnavailable if the server knows none of the tasks. That error makes the worker try again, which helps if
    the worker's new code was deployed before the server's.
    """
    known = list(filter(call.server.offers, worker.tasks))
    why_tasks_unavailable = unserved_reasons(call.server, worker.tasks, known)
    if not known:
        raise StoreUnavailable(
            f"{why_tasks_unavailable[0]} The remote worker gets no jobs, because this server cannot give it any of the "
            "tasks that it asked for."
        )
    return open_session(call, replace(worker, tasks=known)).session, why_tasks_unavailable


def add_new_tasks(call: RemoteCall, row: SessionRow, worker: NewSession) -> SessionRow:
    """Let a registered remote worker run tasks that were deployed to this server after the worker started.

    The worker asked for these tasks before, but the server did not know them then. A task is skipped if the worker has
    no permission for its queue. Returns the updated registration.
    """
    tasks = decode_string_list(row.tasks)
    queues = set(decode_string_list(row.queues))
    added = list[str]()
    for name in filter(call.server.offers, set(worker.tasks).difference(tasks)):
        needed = () if worker.queues else (call.server.app.tasks[name]._spec.queue,)
        if all(_may_serve(call.visitor, queue) for queue in needed):
            added.append(name)
            queues.update(needed)
    if not added:
        return row
    call.store.set_session_tasks(row.id, sorted([*tasks, *added]), sorted(queues))
    return session_of(call, UUID(bytes=row.id))


def unserved_reasons(server: RemoteServer, requested: Collection[str], served: Iterable[str]) -> list[str]:
    """For each task that a remote worker requested but will get no jobs for, return a message that explains why."""
    return [_unserved_reason(server, name) for name in sorted(set(requested).difference(served))]


def close_session(call: RemoteCall, session: UUID) -> ClosedSession:
    """Deregister a remote worker and requeue its unfinished jobs. Repeating the call is harmless. Raises Forbidden."""
    try:
        row = session_of(call, session)
    except LeaseLost:
        return ClosedSession(0)
    ended = call.store.end_session(row.id, "stopped" if row.busy else "drained")
    call.server.emit("worker.stopped", worker=row.worker)
    return ClosedSession(0 if ended is None else ended.returned)


def session_of(call: RemoteCall, session: UUID) -> SessionRow:
    """Return the registration of the remote worker with this session id.

    Raises LeaseLost if there is no such worker or it has been deregistered. Raises Forbidden if the caller may not
    serve its queues.
    """
    row = call.store.insights.session(session.bytes)
    if row is None or row.pid != NO_PID:
        raise lease_lost("no remote worker has this session id")
    _check_queues(call.visitor, decode_string_list(row.queues))
    if row.ended_at is not None:
        raise lease_lost(row.end_cause or "no cause recorded")
    _update_encryption_keys(call, row)
    return row


def _update_encryption_keys(call: RemoteCall, row: SessionRow) -> None:
    """Record in a remote worker's registration which encryption keys this server has.

    The server decrypts jobs on the worker's behalf, so its keys decide which jobs the worker can run. They may have
    changed if the server was restarted after the worker registered.
    """
    stored = decode_string_list(row.offers)
    keys = call.store.encryption.key_ids if call.store.encryption else ()
    current = [*(offer for offer in stored if not offer.startswith(NEED)), *(NEED + key_id for key_id in keys)]
    if set(current) != set(stored):
        call.store.set_session_offers(row.id, current)


def lease_lost(cause: str = "lease expired") -> LeaseLost:
    """Return the error for a remote worker whose registration has ended, for example because its lease expired."""
    return LeaseLost(
        f"This session has ended ({cause}). Other workers may run the jobs that it held. "
        "Abort your runs of these jobs, and open a new session."
    )


def _unserved_reason(server: RemoteServer, name: str) -> str:
    if server.offers(name):
        return f"Task {name!r} requires a token with the scope turns.queue.{server.app.tasks[name]._spec.queue}."
    if name in server.app.tasks:
        return f"Task {name!r} is run by Python workers. To run it over HTTP, give it executor='remote'."
    suggestion = nearest(name, [task_name for task_name in server.app.tasks if server.offers(task_name)])
    how_to_declare = (
        f"Declare it with @app.task(name={name!r}, executor='remote'), and start relet web with that app (-A)."
    )
    advice = f"Did you mean {suggestion!r}?" if suggestion else how_to_declare
    return f"The app of this server has no task {name!r}. {advice}"


def _may_serve(visitor: Visitor, queue: str) -> bool:
    return visitor.may(f"turns.queue.{queue}", Role.OPERATOR)


def _check_queues(visitor: Visitor, queues: Iterable[str]) -> None:
    for queue in queues:
        if not _may_serve(visitor, queue):
            raise Forbidden(
                f"To run jobs from the queue {queue!r}, the worker's API token needs the scope turns.queue.{queue}. "
                "Nothing was done."
            )


# ── Saving the app's declarations ──


RESTART_US = HOUR
"""How long after a worker exits the web server still expects it to restart.

Python workers and the web server both save the app's limits and schedules to the database. During this time, the server
does not overwrite the values that the worker saved.
"""


def declare_as_server(store: Store, app: App) -> DeclareResult:
    """Save the app's limits and scheduled tasks like `declare`, but keep the values that Python workers have saved."""
    kept = _declared_by_others(store) if _has_python_workers(store) else KEEP_NOTHING
    return declare(store, app, replace(app.settings, worker=DECLARED_BY_WEB), kept)


def _has_python_workers(store: Store) -> bool:
    """Return whether a Python worker is running or stopped recently.

    Relet's internal workers that deliver webhooks do not count, because the server runs one itself.
    """
    return any(row.pid != NO_PID and not row.sends_only for row in store.insights.sessions(RESTART_US))


def _declared_by_others(store: Store) -> KeptNames:
    """Return the names of the limits and schedules that this HTTP server must not overwrite.

    Another process saved them, and its settings may differ from the server's. Schedules are included because the
    setting `max_concurrent_routines` affects them.
    """
    routines = store.insights.limit(ROUTINES, cap=1)
    return KeptNames(
        queues={
            row.name
            for row in store.insights.queues(cap=1)
            if row.limit is not None and row.limit.changed_by != DECLARED_BY_WEB
        },
        limits={ROUTINES}
        if routines is not None and routines.origin and routines.changed_by != DECLARED_BY_WEB
        else (),
        schedules={row.definition.name for row in store.insights.schedules() if row.changed_by != DECLARED_BY_WEB},
    )
