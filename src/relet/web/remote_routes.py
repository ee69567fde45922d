"""The HTTP routes for remote workers. A request that waits for jobs holds neither a thread nor a store connection."""

from __future__ import annotations

import asyncio
import json
import re
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, cast

import msgspec
from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from relet.codec import MAX_DEPTH, parse_number
from relet.errors import LeaseLost, OutcomeUnknown
from relet.operations.decrypt_role import check_worker_access
from relet.operations.operation import AnyOperation
from relet.operations.perform import convert_input
from relet.operations.visitor import Visitor
from relet.runtime.clock import SECOND
from relet.runtime.events import Emitter
from relet.store.port.store import Store
from relet.web.api import JSON, ROOT
from relet.web.auth import Auth
from relet.web.probes import Probes
from relet.web.problem import invalid
from relet.web.remote import operations
from relet.web.remote.cursor import WorkCall
from relet.web.remote.protocol import TurnAnswer, TurnRequest, WorkAnswer, WorkRequest
from relet.web.remote.server import RemoteCall, RemoteServer
from relet.web.remote.sessions import refuse_copy
from relet.web.remote.turn import POLL_INTERVAL_US, RemoteTurn
from relet.web.request_pool import RequestPool

if TYPE_CHECKING:
    from relet.web.remote.maintenance import RemoteMaintenance

T = TypeVar("T")

MAX_WAIT_S = 30
PAUSE_S = 0.02
"""How many seconds a remote worker's long poll sleeps if it was notified of a new job, but could not take any.

That happens if the queue is paused, or if its jobs are meant for other workers.
"""

TRUNCATE_DEPTH = 2 * MAX_DEPTH
_STRING_OR_BRACKET = re.compile(rb'"(?:[^"\\]++|\\.)*+"?|[\[\]{}]')


class RemoteWorkerRoutes:
    """Serves remote workers from a separate request pool, so that a slow page never delays a lease renewal."""

    def __init__(self, pool: RequestPool, auth: Auth, probes: Probes, emit: Emitter) -> None:
        self._pool = pool
        self._auth = auth
        self._probes = probes
        self._server = RemoteServer(pool.app, emit)
        self._maintenance: tuple[RemoteMaintenance, Callable[[], object]] | None = None

    def routes(self) -> list[Route]:
        return [
            Route(ROOT + operations.work.path, self._handle, methods=["POST"], name=operations.work.name),
            Route(ROOT + operations.begin.path, self._handle, methods=["POST"], name=operations.begin.name),
            Route(ROOT + operations.take.path, self._handle, methods=["POST", "DELETE"], name=operations.take.name),
        ]

    def close(self) -> None:
        """Stop the background threads. The next request starts new ones."""
        running, self._maintenance = self._maintenance, None
        if running is not None:
            running[1]()
        self._pool.close()

    async def _handle(self, request: Request) -> Response:
        operation = _operation_of(request)
        # All remote worker endpoints require the same permission: the one to claim jobs (`operations.take`).
        visitor = await self._auth.authorize(request, operations.take)
        params = convert_input(await _fields(request), operation.input_type)
        if isinstance(params, WorkRequest) and params.cursor:
            answer = await self._work(request, visitor, WorkCall(params))
        elif isinstance(params, TurnRequest) and params.wait:
            _, answer = await self._long_poll(request, visitor, params)
        else:
            answer = await self._call(visitor, lambda call: operation.run(call, params))
        if operation is not operations.end:
            self._ensure_maintenance()
        return Response(msgspec.json.encode(answer), operation.status, {"cache-control": "no-store"}, JSON)

    async def _work(self, request: Request, visitor: Visitor, work: WorkCall) -> WorkAnswer:
        answer = None
        if (params := work.turn) is not None:
            with suppress(LeaseLost):
                turn, answer = await self._long_poll(request, visitor, params)
                if (response := work.continue_session(turn, answer)) is not None:
                    return response
        return await self._call(visitor, lambda call: work.replace_session(call, answer))

    async def _call(self, visitor: Visitor, work: Callable[[RemoteCall], T]) -> T:
        def with_store(store: Store) -> T:
            call = RemoteCall(self._pool.app, store, visitor, b"", server=self._server)
            check_worker_access(call)
            if self._maintenance is None:  # A copy also has the sessions of its original's workers.
                refuse_copy(call)
            # A worker needs decrypted job data, even if the `decrypt_role` setting hides it from users.
            if store.encryption is not None:
                store.encryption.concealing = False
            return work(call)

        return await self._pool.run(with_store, timeout_error=OutcomeUnknown)

    def _ensure_maintenance(self) -> RemoteMaintenance:
        """Return the maintenance threads. They start on first use, so a server without remote workers has none."""
        if self._maintenance is None:
            from relet.web.remote.maintenance import RemoteMaintenance

            maintenance = RemoteMaintenance(self._server)
            # Also stop the background threads when this object is garbage collected.
            # Nothing calls `close` if the dashboard is mounted inside another ASGI application.
            self._maintenance = maintenance, weakref.finalize(self, maintenance.close)
        return self._maintenance[0]

    async def _long_poll(
        self, request: Request, visitor: Visitor, params: TurnRequest
    ) -> tuple[RemoteTurn, TurnAnswer]:
        """Save the job results that a remote worker reports, renew its lease, and claim new jobs for it.

        If there is no job, keep the request open and poll. Reply as soon as a job or a new command for the worker
        arrives, or when the wait that the worker asked for is over.
        """
        now = asyncio.get_running_loop().time
        began = now()
        turn, first = await self._call(visitor, partial(_take_turn, params, renew=True))
        if first.jobs or not params.wait:
            return turn, first
        # The reply may tell the worker to cancel a job (`cancel`) or to shut down (`go`).
        # Every reply repeats that command until it is obeyed, so replying at once would cause a busy loop.
        max_wait_s = POLL_INTERVAL_US / SECOND if first.cancel or first.go else MAX_WAIT_S
        until = began + min(params.wait, max_wait_s, turn.session.lease_us / 3 / SECOND)
        answer = first
        poll = partial(_take_turn, _without_reports(params), renew=False)
        with self._ensure_maintenance().waiters.watching(turn.queues if params.take else ()) as wakeup:
            while now() < until and not self._probes.stopping:
                notified = await _wait_for_wakeup(wakeup, min(turn.next_poll_us / SECOND, until - now()))
                if await request.is_disconnected():
                    break
                turn, answer = await self._call(visitor, poll)
                if answer.jobs or (answer.cancel, answer.go) != (first.cancel, first.go):
                    break
                await asyncio.sleep(PAUSE_S if notified else 0)
        return turn, replace(answer, answers=first.answers)


def _operation_of(request: Request) -> AnyOperation:
    if request.path_params:
        return operations.end if request.method == "DELETE" else operations.take
    return operations.work if request.scope["path"].endswith(operations.work.path) else operations.begin


def _take_turn(params: TurnRequest, call: RemoteCall, *, renew: bool) -> tuple[RemoteTurn, TurnAnswer]:
    turn = RemoteTurn(call, params)
    return turn, turn.take(renew=renew)


def _without_reports(params: TurnRequest) -> TurnRequest:
    done = {(entry.job, entry.claim) for entry in params.done}
    return replace(params, done=[], say=[], holding=[entry for entry in params.holding or () if entry not in done])


async def _wait_for_wakeup(wakeup: asyncio.Event, timeout_s: float) -> bool:
    with suppress(TimeoutError):
        await asyncio.wait_for(wakeup.wait(), timeout_s)
    notified = wakeup.is_set()
    wakeup.clear()
    return notified


async def _fields(request: Request) -> dict[str, Any]:
    """Return the request's fields from its JSON body and its path.

    Parsing is lenient. One job's report may contain a NaN or invalid Unicode (a lone surrogate). That must fail only
    that job, and not every request of its worker.

    If `holding` (the worker's list of claimed jobs) is null, it counts as an empty list, because Go encodes empty lists
    as null.
    """
    if request.query_params:
        raise invalid("Send the fields as JSON in the body, not in the query. Nothing was done.")
    try:
        body = await _parse_json(await request.body() or b"{}")
    except (ValueError, RecursionError) as error:
        raise invalid(f"The body is not a JSON object: {error}. Nothing was done.") from None
    if not isinstance(body, dict):
        raise invalid("The body is not a JSON object. Nothing was done.")
    fields = cast("dict[str, Any]", body)
    if "holding" in fields and fields["holding"] is None:
        fields["holding"] = []
    return {name: value for name, value in fields.items() if value is not None} | request.path_params


async def _parse_json(body: bytes) -> Any:
    try:
        return json.loads(body, parse_float=parse_number)
    except RecursionError:
        return json.loads(await asyncio.to_thread(_truncate_nesting, body), parse_float=parse_number)


def _truncate_nesting(body: bytes) -> bytes:
    """Make a too deeply nested JSON request parsable, by emptying its arrays and objects at depth `TRUNCATE_DEPTH`.

    One bad job result then fails only its own job, and not the whole request. The truncated result is never saved,
    because it is still deeper than Relet allows.
    """
    parts = list[bytes]()
    start = 0
    depth = 0
    for token in _STRING_OR_BRACKET.finditer(body):
        if token[0] in (b"[", b"{"):
            depth += 1
            if depth == TRUNCATE_DEPTH:
                parts.append(body[start : token.end()])
                start = len(body)
        elif token[0] in (b"]", b"}"):
            if depth == TRUNCATE_DEPTH:
                start = token.start()
            depth -= 1
    return b"".join([*parts, body[start:]])
