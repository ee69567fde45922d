"""Live updates: once a second, an open page is rendered again, and the lines that have changed are sent to the browser.

Users who view the same page with the same permissions share one load of its data. Ten such viewers cause no more
queries than one.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping
from typing import Any

import msgspec
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from relet.errors import ReletError
from relet.operations.perform import check_permission
from relet.operations.registry import BY_NAME
from relet.operations.visitor import Visitor
from relet.runtime.clock import MINUTE
from relet.web.auth import reject_cross_site
from relet.web.pages.layout import Layout
from relet.web.pages.page import Page, PageData
from relet.web.probes import Probes
from relet.web.problem import HttpProblem, problem_of, too_many_requests, unauthorized
from relet.web.render import common_variables, render_regions, zone_name

REFRESH_INTERVAL_S = 1.0
STREAM_LIFETIME_US = MINUTE
"""The lifetime of a stream. The browser reconnects when it ends."""
MAX_STREAMS = 64
"""The maximum number of browsers that get live updates at once. Any others get pages that do not update."""


class PageSource:
    """The latest data of one dashboard page. It is reloaded once a second while any browser gets live updates of it."""

    def __init__(self) -> None:
        self.listeners = 0
        self.data: PageData = {}
        self.error = ""
        self.ended = False
        self.updated = asyncio.Event()
        self.task: asyncio.Task[None] | None = None

    def publish(self, data: PageData, error: str) -> None:
        """Save the page's latest data or error message, and wake the streams that send it to browsers."""
        self.data = data
        self.error = error
        updated, self.updated = self.updated, asyncio.Event()
        updated.set()


class LiveUpdates:
    """Serves the server-sent event streams that keep open pages up to date."""

    def __init__(self, layout: Layout, probes: Probes) -> None:
        self._layout = layout
        self._probes = probes
        self._sources: dict[tuple[Any, ...], PageSource] = {}
        self._open_streams = 0

    async def answer(self, request: Request) -> Response:
        """Open a stream of HTML patches for the page in `?at=`. Raises HttpProblem.

        Cross-site requests are refused. They could not read the stream, but they could use up the allowed number of
        streams.
        """
        reject_cross_site(request)
        visitor = await self._layout.auth.visitor(request)
        if visitor is None:
            raise unauthorized("You are not signed in.")
        page, path_params, query = self._layout.find_page(request.query_params.get("at", ""))
        if not page.is_live:
            raise HttpProblem("not-found", 404, "There is no page with live updates at this address.")
        check_permission(BY_NAME[page.required_operation], visitor)
        if self._open_streams >= MAX_STREAMS:
            raise too_many_requests(
                30, f"The limit of {MAX_STREAMS} live pages is reached, so this page will not update by itself."
            )
        stream = self._stream(request, visitor, page, path_params, {**query, "zone": zone_name(request)})
        headers = {"cache-control": "no-store", "x-accel-buffering": "no"}
        return StreamingResponse(stream, media_type="text/event-stream", headers=headers)

    async def _stream(
        self, request: Request, visitor: Visitor, page: Page, path_params: Mapping[str, str], query: Mapping[str, str]
    ) -> AsyncGenerator[bytes]:
        key = (page.name, *sorted(path_params.items()), *sorted(query.items()), visitor.role, tuple(visitor.scopes))
        key = (*key, self._layout.pool.decrypting.cache_scope(visitor, refresh=True))
        source = self._sources.setdefault(key, PageSource())
        source.listeners += 1
        self._open_streams += 1
        if source.task is None:
            source.task = asyncio.create_task(self._refresh_loop(key, source, visitor, page, path_params, query))
        variables = {**common_variables(request), **self._layout.layout_variables(request, visitor), "query": query}
        # The script fills in the forms' `once` and `seen_at`, so that the lines with forms do not change every second.
        variables |= {"here": request.query_params.get("at", ""), "once": ""}
        variables |= {"title": page.title, "section": page.section, "live": True}
        try:
            yield b"retry: 300\n\n"
            async for event in self._events(source, page, variables):
                if not await self._is_still_authorized(request, visitor):
                    # End the stream of a user who has lost access. The browser's attempt to reconnect is then refused.
                    return
                yield event
        finally:
            source.listeners -= 1
            self._open_streams -= 1

    async def _is_still_authorized(self, request: Request, visitor: Visitor) -> bool:
        """Return whether the user still has the same permissions, so that a revoked token gets no further updates."""
        try:
            current = await self._layout.auth.visitor(request)
        except (HttpProblem, ReletError):
            return False
        return current is not None and (current.role, current.scopes) == (visitor.role, visitor.scopes)

    async def _events(self, source: PageSource, page: Page, variables: Mapping[str, Any]) -> AsyncGenerator[bytes]:
        sent: dict[str, str] = {}
        clock = self._layout.pool.app.clock
        until = clock.steady() + STREAM_LIFETIME_US
        while await self._wait_for_update(source) and clock.steady() < until:
            if source.error:
                yield _encode_event("load-error", source.error)
                continue
            regions = render_regions(page.template, {**variables, **source.data})
            patch = {name: _patch(sent.get(name), html) for name, html in regions.items() if sent.get(name) != html}
            sent = regions
            # Send an update even if nothing changed, because the browser treats silence as a lost connection.
            yield f"id: {source.data['now']}\n".encode() + _encode_event("patch", patch)

    async def _wait_for_update(self, source: PageSource) -> bool:
        """Wait for the next reload of the data. Return False if reloading has stopped or the server is stopping."""
        updated = asyncio.create_task(source.updated.wait())
        stopping = asyncio.create_task(self._probes.drained.wait())
        try:
            await asyncio.wait((updated, stopping), return_when=asyncio.FIRST_COMPLETED)
        finally:
            updated.cancel()
            stopping.cancel()
        return not (source.ended or self._probes.stopping)

    async def _refresh_loop(
        self,
        key: tuple[Any, ...],
        source: PageSource,
        visitor: Visitor,
        page: Page,
        path_params: Mapping[str, str],
        query: Mapping[str, str],
    ) -> None:
        """Load and publish the page's data once a second, until no stream listens."""
        try:
            while source.listeners and not self._probes.stopping:
                try:
                    source.publish(await self._layout.load_data(visitor, page, path_params, query, refresh=True), "")
                except (HttpProblem, ReletError) as error:
                    problem = problem_of(error)
                    source.publish({}, "Not available" if problem is None else problem.detail[:200])
                except Exception:
                    source.publish({}, "Internal error in Relet. Reload the page to log the details.")
                    raise
                await asyncio.sleep(REFRESH_INTERVAL_S)
        finally:
            del self._sources[key]
            source.ended = True
            source.publish({}, "")


def _patch(before: str | None, after: str) -> list[str | int]:
    """Return the lines of `after`. A line that the browser already has is replaced by its index in `before`."""
    known = {} if before is None else {line: index for index, line in enumerate(before.split("\n"))}
    return [known.get(line, line) for line in after.split("\n")]


def _encode_event(kind: str, data: Any) -> bytes:
    return f"event: {kind}\ndata: ".encode() + msgspec.json.encode(data) + b"\n\n"
