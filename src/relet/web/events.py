"""`GET /api/v1/jobs/{id}/events`, which streams the events of `job.events()` as server-sent events."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress

import msgspec
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route

from relet.app.handles import JobEvent, JobWatcher
from relet.errors import ReletError
from relet.formats.redact import redact
from relet.operations import flows, jobs
from relet.operations.selection import require_job
from relet.records.record import redact_data, to_output
from relet.runtime.clock import SECOND
from relet.store.port.store import Store
from relet.web.api import ROOT
from relet.web.auth import Auth, reject_cross_site
from relet.web.probes import Probes
from relet.web.problem import HttpProblem, too_many_requests
from relet.web.request_pool import RequestPool

MAX_STREAMS = 200
MIN_POLL_INTERVAL_US = SECOND // 4
KEEP_ALIVE_US = 15 * SECOND


class EventStreams:
    """Serves the job event streams of one web application, and limits how many are open."""

    def __init__(self, pool: RequestPool, auth: Auth, probes: Probes) -> None:
        self._pool = pool
        self._auth = auth
        self._probes = probes
        self._open_streams = 0

    def route(self) -> Route:
        return Route(f"{ROOT}/jobs/{{id}}/events", self._handle, name="jobs.events")

    async def _handle(self, request: Request) -> Response:
        # Refuse cross-site requests. Another site cannot read event streams, but could use up the allowed number.
        reject_cross_site(request)
        visitor = await self._auth.authorize(request, jobs.show)
        if self._open_streams >= MAX_STREAMS:
            raise too_many_requests(
                10, f"The limit of {MAX_STREAMS} open event streams is reached. Poll the job instead."
            )
        progress = JobWatcher.parse(request.headers.get("last-event-id") or request.query_params.get("after", ""))
        job_id = request.path_params["id"]
        with_steps = visitor.may(flows.steps.name, flows.steps.role)
        max_results_size = self._pool.app.settings.max_flow_results_bytes

        def read_events(store: Store, refresh: bool = True) -> list[JobEvent]:
            with self._pool.decrypting.for_visitor(store, visitor, job_id, refresh=refresh):
                events = progress.read(store.insights, require_job(store, job_id), max_results_size)
            return [event for event in events if with_steps or event.step is None]

        first_events = await self._pool.run(lambda store: read_events(store, refresh=False))
        if (progress.over and not first_events) or request.method == "HEAD":
            return Response(status_code=204)  # Status 204 stops an EventSource from reconnecting.
        headers = {"cache-control": "no-store", "x-accel-buffering": "no"}
        return StreamingResponse(
            self._stream(request, progress, first_events, read_events), media_type="text/event-stream", headers=headers
        )

    async def _stream(
        self,
        request: Request,
        progress: JobWatcher,
        events: list[JobEvent],
        read_events: Callable[[Store], list[JobEvent]],
    ) -> AsyncGenerator[bytes]:
        clock = self._pool.app._real_clock
        authorized_at = clock.steady()
        self._open_streams += 1
        try:
            yield b"retry: 1000\n\n" + b"".join(map(_encode_event, events))
            # On an error, just end the stream. The client reconnects and then gets the error as an HTTP response.
            with suppress(ReletError, HttpProblem):
                while not (progress.over or self._probes.stopping):
                    await asyncio.sleep(progress.pause_us and max(progress.pause_us, MIN_POLL_INTERVAL_US) / SECOND)
                    if events := await self._pool.run(read_events):
                        yield b"".join(map(_encode_event, events))
                    if clock.steady() - authorized_at > KEEP_ALIVE_US:
                        authorized_at = clock.steady()
                        # Authorize again while streaming, because the user's token may have been revoked.
                        await self._auth.authorize(request, jobs.show)
                        yield b": keep-alive\n\n"
        finally:
            self._open_streams -= 1


def _encode_event(event: JobEvent) -> bytes:
    data = {
        "state": event.state,
        "percent": event.percent,
        "message": redact(event.message),
        "level": event.level,
        "step": to_output(event.step),
        "fields": redact_data(event.fields),
    }
    return f"id: {event.cursor}\nevent: {event.kind}\ndata: ".encode() + msgspec.json.encode(data) + b"\n\n"
