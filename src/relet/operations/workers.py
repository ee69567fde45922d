"""Operations on workers and their leases: list, drain, stop, promote, forget and recover."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Literal
from uuid import UUID

import msgspec

from relet.errors import NotFound, Refused
from relet.formats.duration import to_us
from relet.formats.suggest import nearest
from relet.operations.operation import Input, Invocation, Name, act, query
from relet.records.record import Record
from relet.records.workers import LeaseInfo, RecoveredWorker, WorkerInfo
from relet.runtime.clock import MS, pause
from relet.store.connections.connectivity import RECONNECT_US
from relet.store.port.rows import SessionRow
from relet.store.port.store import Store

RECONNECT_POLL_US = 250 * MS
MIN_ID_PREFIX = 4
"""The minimum number of characters that a user must type to select a worker by the start of its id."""


class ListWorkers(Input):
    """A filter for the list of workers.

    Workers that are running or whose lease has expired are always listed. `ended_within` adds workers that exited
    recently.
    """

    ended_within: str | float = 0


class WorkerList(Record, frozen=True):
    """A list of worker processes."""

    workers: list[WorkerInfo]


@query("workers.list", "/workers")
def ls(call: Invocation, params: ListWorkers) -> WorkerList:
    """List worker processes."""
    rows = call.store.insights.sessions(to_us(params.ended_within, name="ended_within"))
    return WorkerList([WorkerInfo.of(row) for row in rows])


class OneWorker(Input):
    """A worker's name, its session id, or a prefix of that id.

    Each start of a worker gets a new session id. A name may match several workers.
    """

    worker: Name


class Asked(Record, frozen=True):
    """The ids of the worker processes that a request applied to."""

    sessions: list[UUID]


@act("workers.drain", "/workers/{worker}/drain")
def drain(call: Invocation, params: OneWorker) -> Asked:
    """Ask a worker to take no new jobs, finish its running ones however long they take, and exit."""
    return _request_exit(call, params, "drain")


@act("workers.stop", "/workers/{worker}/stop")
def stop(call: Invocation, params: OneWorker) -> Asked:
    """Ask a worker to requeue its running jobs, and exit now."""
    return _request_exit(call, params, "stop")


@act("workers.promote", "/workers/{worker}/promote")
def promote(call: Invocation, params: OneWorker) -> Asked:
    """Make a standby worker the active worker of its failover group.

    Only the active worker of such a group takes jobs. The previously active worker finishes its running jobs.
    """
    sessions = _find_sessions(call.store, params.worker)
    for row in sessions:
        if row.standby and call.store.promise_seat(row.seat, row.id):
            call.audit.done = 1
            return Asked([UUID(bytes=row.id)])
    seat = f"already has the seat {sessions[0].seat!r}" if sessions[0].seat else "has no seat, so it is always active"
    why = "is shutting down" if sessions[0].verb else seat
    raise Refused(
        f"Worker {params.worker} cannot be promoted from standby to active, because it {why}. Nothing was changed. "
        "Choose a worker that is on standby."
    )


@act("workers.forget", "/workers/{worker}/forget")
def forget(call: Invocation, params: OneWorker) -> Asked:
    """Forget the `keep_…` settings of a retired worker, so that the periods of the other workers apply.

    This includes the exited workers that had the same queues and the same settings.
    """
    recorded = call.store.recorded_retention()
    exited = [row for row in recorded if row.ended_at is not None]
    alike = {(row.queues, row.retention) for row in exited if row.worker == params.worker}
    if not alike and any(row.worker == params.worker for row in recorded):
        raise Refused(f"Worker {params.worker} has not exited, so its retention still counts. Nothing was changed.")
    if not alike:
        raise NotFound(
            f"The store remembers no retention settings for a worker named {params.worker!r}. Nothing was changed. "
            "`relet doctor` names the workers that keep history longer than others."
        )
    session_ids = sorted(row.session_id for row in exited if (row.queues, row.retention) in alike)
    call.store.forget_retention(session_ids)
    call.audit.done = len(session_ids)
    return Asked([UUID(bytes=session_id) for session_id in session_ids])


def _request_exit(call: Invocation, params: OneWorker, action: Literal["drain", "stop"]) -> Asked:
    session_ids = [
        UUID(bytes=row.id)
        for row in _find_sessions(call.store, params.worker)
        if call.store.request_worker_exit(row.id, action)
    ]
    call.audit.done = len(session_ids)
    return Asked(session_ids)


def _find_sessions(store: Store, worker: str) -> Sequence[SessionRow]:
    """Return the running workers with this name or id prefix. Raises NotFound if there are none."""
    live = [row for row in store.insights.sessions() if row.live]
    digits = worker.replace("-", "").lower()
    sessions = [row for row in live if row.worker == worker]
    if not sessions and len(digits) >= MIN_ID_PREFIX:
        sessions = [row for row in live if row.id.hex().startswith(digits)]
    if not sessions:
        hint = nearest(worker, [row.worker for row in live])
        raise NotFound(f"There is no live worker {worker!r}." + (f" Did you mean {hint}?" if hint else ""))
    return sessions


class ListLeases(Input):
    """The maximum number of leased jobs to list."""

    limit: Annotated[int, msgspec.Meta(ge=1, le=1_000)] = 100


class LeaseList(Record, frozen=True):
    """The jobs that workers have taken and not yet finished. The job that was taken first comes first."""

    leases: list[LeaseInfo]


@query("leases.list", "/leases")
def leases(call: Invocation, params: ListLeases) -> LeaseList:
    """List the jobs that workers currently hold, with their leases."""
    return LeaseList([LeaseInfo.of(row) for row in call.store.insights.leases(params.limit)])


class Recovered(Record, frozen=True):
    """The workers whose lease had expired, each with the number of its jobs that were requeued."""

    recovered: list[RecoveredWorker]


@act("leases.recover", "/leases/recover")
def recover(call: Invocation, _params: Input) -> Recovered:
    """Requeue the jobs of workers whose lease has expired, and record those workers as ended.

    Running workers also do this automatically. If such a worker may still be running its jobs, as after an outage of
    the store, it first gets ten seconds to reconnect.
    """
    for _ in range(RECONNECT_US // RECONNECT_POLL_US):
        if not call.store.longest_lease_in_outage_grace():
            break
        pause(RECONNECT_POLL_US)
    reclaimed = call.store.reclaim_expired(f"recovered by {call.by}")
    call.audit.done = sum(row.returned for row in reclaimed)
    return Recovered([RecoveredWorker.of(row) for row in reclaimed])
