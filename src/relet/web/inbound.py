"""`POST /hooks/{name}`, which turns webhooks from other services into jobs.

The sender is authenticated by the request's signature and does not sign in.
"""

from __future__ import annotations

from datetime import UTC
from hashlib import sha256
from uuid import UUID

import msgspec
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from relet.app.tasks.inbound import InboundHook, build_received
from relet.errors import NotFound, PayloadError, Refused, UsageError
from relet.formats.envelope import key_of
from relet.formats.ids import id_text
from relet.formats.moment import from_at
from relet.rules.webhooks.inbound import Forged, InboundEvent, challenge_of, verify_request
from relet.runtime.clock import SECOND
from relet.runtime.events import Emitter
from relet.store.port.access import OnceRow
from relet.store.port.store import Store
from relet.web.paths import decode_path_params
from relet.web.problem import HttpProblem
from relet.web.request_pool import RequestPool

_LARGE_EVENT_ADVICE = "To accept larger events, raise the setting max_payload. "


def routes(pool: RequestPool, emit: Emitter) -> list[Route]:

    async def receive(request: Request) -> Response:
        name = decode_path_params(request.path_params)["name"]
        hook = pool.app._inbound_webhooks.get(name)
        if hook is None:
            raise NotFound(f"The app has no inbound hook named {name!r}. Nothing was enqueued.")
        body = await request.body()
        headers = dict(request.headers)
        try:
            event = verify_request(
                hook.style, hook.keys, headers, body, pool.app.clock.now() // SECOND, hook.header, hook.known_by
            )
        except Forged as signature_error:
            raise HttpProblem("forged", 401, str(signature_error)) from None
        if (challenge := challenge_of(headers, body)) is not None:
            return JSONResponse({"challenge": challenge})
        try:
            job_id, created = await pool.run(lambda store: _enqueue_once(pool, store, hook, event, body, headers))
        # Log the loss, because senders such as GitHub never send an event again.
        except (UsageError, Refused) as error:
            advice = _LARGE_EVENT_ADVICE if isinstance(error, PayloadError) else ""
            emit("hook.refused", hook=name, event_id=event.id or "without an id", error=f"{advice}{error}")
            raise
        return JSONResponse({"job_id": id_text(job_id), "created": created}, 202 if created else 200)

    return [Route("/hooks/{name}", receive, methods=["POST"], name="hook")]


def _enqueue_once(
    pool: RequestPool, store: Store, hook: InboundHook, event: InboundEvent, body: bytes, headers: dict[str, str]
) -> tuple[bytes, bool]:
    """Enqueue one job for an incoming webhook event. Return the job's id, and whether the job is new.

    A sender that gets no response delivers the event again. To avoid a second job, the event is recorded with its job
    id before the job is enqueued.
    """
    app = pool.app
    scope = f"hook:{hook.name}"
    key = sha256(event.key.encode()).hexdigest()
    row = store.begin_once(scope, key, "", app.ids.job())
    if row.status is not None:
        return _answered_job_id(row), False
    payload = build_received(hook, event.id, event.type, from_at(app.clock.now()).astimezone(UTC), body, headers)
    arguments = {hook.parameter: msgspec.to_builtins(payload)}
    job_id = app._enqueue_by_name(hook.task.name, arguments, job_id=UUID(bytes=row.job_id)).id.bytes
    # If another job has the task's unique key, that job stands for the event, and the recorded id is never used.
    created = job_id == row.job_id
    store.end_once(scope, key, 202 if created else 200, "" if created else job_id.hex())
    return job_id, created


def _answered_job_id(row: OnceRow) -> bytes:
    """Return the job id with which an event was first answered."""
    if row.answer and key_of(row.answer) is None:
        return bytes.fromhex(row.answer)
    return row.job_id
