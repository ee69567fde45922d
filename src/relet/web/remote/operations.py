"""The API operations that remote workers call.

Unlike the operations for users, these are available only over HTTP and are not recorded in the audit log.
"""

from __future__ import annotations

from relet.operations.operation import AnyOperation, Invocation, act
from relet.web.remote.cursor import WorkCall
from relet.web.remote.protocol import (
    ClosedSession,
    NewSession,
    OfSession,
    OpenedSession,
    TurnAnswer,
    TurnRequest,
    WorkAnswer,
    WorkRequest,
)
from relet.web.remote.server import RemoteCall
from relet.web.remote.sessions import close_session, open_session
from relet.web.remote.turn import RemoteTurn


@act("turns.open", "/turns", status=201)
def begin(call: Invocation, given: NewSession) -> OpenedSession:
    """Register a remote worker, which runs tasks with executor="remote", and return its session id."""
    return open_session(_remote(call), given)


@act("turns.take", "/turns/{session}")
def take(call: Invocation, given: TurnRequest) -> TurnAnswer:
    """Report finished runs, renew the lease and claim jobs. The request is safe to repeat."""
    return RemoteTurn(_remote(call), given).take()


@act("turns.close", "/turns/{session}", method="DELETE")
def end(call: Invocation, given: OfSession) -> ClosedSession:
    """Deregister a remote worker, and requeue the jobs that it has not finished."""
    return close_session(_remote(call), given.session)


@act("turns.work", "/work")
def work(call: Invocation, given: WorkRequest) -> WorkAnswer:
    """Report a remote worker's finished jobs, and claim new jobs for it.

    The server registers and deregisters the worker automatically, so a remote worker needs no other request.
    """
    # Only a remote worker's first `POST /work` gets here. web/remote_routes.py handles its later requests.
    return WorkCall(given).replace_session(_remote(call), None)


def _remote(call: Invocation) -> RemoteCall:
    assert isinstance(call, RemoteCall), "only web/remote_routes.py calls these"
    return call


TURNS: tuple[AnyOperation, ...] = (begin, take, end, work)
