"""`POST /work`, the only request that a simple remote worker needs.

The server registers the worker in the store (its "session"), and replaces or ends that registration as needed. Each
response contains a cursor, which records the session id and the worker's jobs. The worker only has to run its jobs and
send the cursor back.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from uuid import UUID

import msgspec

from relet.errors import UsageError
from relet.runtime.clock import SECOND
from relet.web.remote.protocol import ClaimNumber, TurnAnswer, WorkAnswer, WorkRequest, WorkTurn
from relet.web.remote.server import RemoteCall
from relet.web.remote.sessions import close_session, open_session_for_known_tasks
from relet.web.remote.turn import RemoteTurn

IDLE_WAIT_S = 5
"""How many seconds a request from an idle worker waits for new jobs."""
USABLE_LEASE_FRACTION = 0.9
"""The fraction of its lease during which a remote worker may keep running its jobs.

The remainder is a safety margin, for the response to reach the worker and for the worker to abort its jobs.
"""


class WorkCursor(msgspec.Struct, frozen=True, array_like=True):
    """The token that a remote worker sends back with its next request. It holds the worker's session id and jobs.

    A cursor grants no rights, because the server checks the session in the store on every request.
    """

    session: UUID | None = None
    holding: list[tuple[UUID, ClaimNumber]] = []

    def __str__(self) -> str:
        return b64encode(_ENCODER.encode(self)).decode()


_ENCODER = msgspec.msgpack.Encoder(uuid_format="bytes")
_DECODER = msgspec.msgpack.Decoder(WorkCursor)


class WorkCall:
    """One `POST /work` request, which reports finished jobs, renews the worker's lease and claims new jobs.

    Raises UsageError if the request's cursor is invalid.
    """

    def __init__(self, request: WorkRequest) -> None:
        self._request = request
        try:
            self._cursor = _DECODER.decode(b64decode(request.cursor)) if request.cursor else WorkCursor()
        except (ValueError, msgspec.DecodeError):
            raise UsageError(
                "The request's field `cursor` is not valid. Copy it unchanged from the last response, or omit it."
            ) from None
        done = {(entry.job.int, entry.claim) for entry in request.done}
        self._holding = [entry for entry in self._cursor.holding if (entry[0].int, entry[1]) not in done]

    @property
    def turn(self) -> WorkTurn | None:
        """The request as a turn, or None for a worker's first call, because it has no session yet."""
        request = self._request
        session = self._cursor.session
        if session is None:
            return None
        # Ask for as many jobs as the worker can run at once.
        # The server later subtracts the jobs that are already running.
        # It counts them in the database, because the worker may still list jobs that it has lost.
        take = 0 if request.drain else request.slots
        wait = IDLE_WAIT_S if take and not self._holding else 0
        return WorkTurn(session, request.done, request.say, self._holding, take, wait, worker=request)

    def continue_session(self, turn: RemoteTurn, answer: TurnAnswer) -> WorkAnswer | None:
        """Build the response to `POST /work` for a worker that keeps working.

        Return None if the worker has been told to stop, or is shutting down and has finished its last job. The caller
        must then deregister the worker.
        """
        holding = [*self._holding, *((claimed.job, claimed.claim) for claimed in answer.jobs)]
        abandoned = [(job, claim) for job, claim in self._holding if not turn.holds(job.bytes, claim)]
        drained = (self._request.drain or answer.go == "drain") and len(abandoned) == len(holding)
        if drained or answer.go == "stop":
            return None
        until = turn.renewed_at + round(turn.session.lease_us * USABLE_LEASE_FRACTION)
        max_seconds = max(0, until - turn.now) / SECOND
        time_limits = [
            *(turn.time_left(job.bytes, claim) for job, claim in self._holding),
            *(claimed.timeout for claimed in answer.jobs),
        ]
        leases = [max_seconds if limit is None or limit > max_seconds else limit for limit in time_limits]
        return WorkAnswer(
            cursor=str(WorkCursor(self._cursor.session, holding)),
            jobs=answer.jobs,
            leases=dict(zip(_run_keys(holding), leases, strict=True)),
            answers=answer.answers,
            go=None,
            abandoned=_run_keys(abandoned),
            warnings=turn.warnings(self._request.tasks),
        )

    def replace_session(self, call: RemoteCall, answer: TurnAnswer | None) -> WorkAnswer:
        """End a remote worker's session, and open a new one unless the worker is shutting down.

        The response contains the new session id, but no jobs yet. If the response got lost, any jobs in it would be
        stuck in a session that the worker does not know about.
        """
        session = self._cursor.session
        stops = self._request.drain
        if session is not None:
            close_session(call, session)
            row = call.store.insights.session(session.bytes)
            stops = stops or (row is not None and bool(row.verb))
        warnings = list[str]()
        if not stops:
            session, warnings = open_session_for_known_tasks(call, self._request)
        abandoned = _run_keys(self._holding)
        return WorkAnswer(
            cursor=str(WorkCursor(session, self._holding)),
            jobs=[],
            leases=dict.fromkeys(abandoned, 0),
            answers=answer.answers if answer else [],
            go="stop" if stops else None,
            abandoned=abandoned,
            warnings=warnings,
        )


def _run_keys(claims: list[tuple[UUID, int]]) -> list[str]:
    return [f"{job}/{claim}" for job, claim in msgspec.to_builtins(claims)]
