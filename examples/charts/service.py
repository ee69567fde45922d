"""The HTTP service: `POST /render` requests a chart, and `GET /charts/{id}` returns the result.

Relet's dashboard is mounted at /relet.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import cache
from http import HTTPStatus
from typing import Any
from uuid import UUID

import msgspec
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Mount, Route

from examples.charts import tasks
from examples.charts.chart_types import request_pointer
from examples.charts.faults import Fault, InvalidChart
from examples.charts.gallery import gallery
from examples.charts.limits import MAX_BODY_BYTES
from examples.charts.order import Order, build_order, path_to_pointer, read_request
from examples.charts.order import Request as ChartRequest
from examples.charts.page import page
from relet.errors import NotFound, PayloadError, ReletError, UsageError
from relet.records import JobInfo

MEDIA_TYPES = {"png": "image/png", "svg": "image/svg+xml"}
MONITORING_PATHS = ("/health", "/worker/stats", "/distributed/stats", "/metrics")
"""The monitoring paths that the service answers at its root."""
RECOVER_PATH = "/distributed/recover-orphans"
"""The path to which a client posts to requeue the jobs of dead workers immediately."""

_PAGE_POLICY = "default-src 'none'; img-src 'self'; style-src 'unsafe-inline'"
_HEADERS = {
    "X-Content-Type-Options": "nosniff",
    "Content-Security-Policy": "default-src 'none'; style-src 'unsafe-inline'; sandbox",
}
"""Security headers for untrusted charts. A browser that opens a chart directly runs none of its content."""
_OVER_LIMIT_OUTCOMES = ("timeout", "child_died", "crash")


def service(*, open_to_all: bool = False, open_to_local: bool = False, hosts: Collection[str] = ()) -> Starlette:
    """Build the web application.

    The charts are public. The arguments go to `App.dashboard` and control access to it.
    """
    dashboard = tasks.app.dashboard(open_to_all=open_to_all, open_to_local=open_to_local, hosts=hosts)
    return Starlette(
        routes=[
            Route("/", show_gallery),
            Route("/render", render, methods=["POST"]),
            Route("/charts/{id}", show_chart),
            Route("/images/{name}", show_image),
            Mount("/relet", dashboard),
            *(Route(path, dashboard) for path in (*MONITORING_PATHS, RECOVER_PATH)),
        ],
        exception_handlers={ReletError: unavailable},
    )


# ── requesting a chart ────────────────────────────────────────────────────────────────────────────────────────────────
async def render(request: Request) -> Response:
    """Accept a chart request. Responds with 202 and the chart's URL, or with 422 and the validation errors."""
    if request.headers.get("content-type", "").partition(";")[0].strip() != "application/json":
        return problem(415, "Send the request as application/json.")
    body = b""
    async for part in request.stream():
        body += part
        if len(body) > MAX_BODY_BYTES:
            return problem(413, f"The request exceeds {MAX_BODY_BYTES:,} bytes. Aggregate the data or omit columns.")
    return await run_in_threadpool(_accept, body)


def _accept(body: bytes) -> Response:
    try:
        request = read_request(body)
        order = build_order(request)
    except InvalidChart as error:
        return _faults_response(error.faults)
    try:
        job = tasks.enqueue(order, request)
    except PayloadError as error:
        path, _, message = str(error).partition(" at order")[2].partition(": ")
        pointer = path_to_pointer(path)
        return _faults_response(
            [Fault(request_pointer(pointer.removeprefix("/spec")) if request.spec is None else pointer, message)]
        )
    except UsageError as error:
        return _faults_response([Fault("/notify", str(error))])
    accepted = {
        "id": job.id,
        "status": job.state,
        "chart": f"/charts/{job.id}",
        "image": f"/images/{_file_name(order)}",
    }
    return _json_response(202, accepted, {"Location": f"/charts/{job.id}"})


# ── results ───────────────────────────────────────────────────────────────────────────────────────────────────────────
def show_chart(request: Request) -> Response:
    """Respond with a job's chart: 200 when it is done, 202 while it is pending, and 422 if it cannot be drawn."""
    try:
        job = tasks.app.job(UUID(request.path_params["id"]), tasks.render)
        info = job.info()
    except (ValueError, NotFound):
        info = None
    if info is None or info.task != tasks.render.name:
        return problem(404, "There is no such chart. If the request is a week old, use its image URL instead.")
    if info.state == "succeeded":
        order = msgspec.convert(info.args["order"], Order)
        faults = tasks.app.job(info.id, tasks.render).result(0).faults
        if faults:
            return _faults_response([Fault("/spec" + fault.at, fault.says) if fault.at else fault for fault in faults])
        return _image_response(request, info.args["key"], order.format)
    if info.state in ("dead", "cancelled"):
        return _failure_response(info)
    return _json_response(
        202, {"id": info.id, "status": info.state}, {"Retry-After": "1", "Location": request.url.path}
    )


def show_image(request: Request) -> Response:
    """Serve a chart by its content key, for example `KEY.svg`."""
    key, _, image_format = request.path_params["name"].partition(".")
    if image_format not in MEDIA_TYPES or not key.isalnum():
        return problem(404, "There is no such image.")
    return _image_response(request, key, image_format)


def _image_response(request: Request, key: str, image_format: str) -> Response:
    content = tasks.storage.get(key, image_format)
    if content is None:
        return problem(404, "This chart has expired or has not been drawn yet. Request it with POST /render.")
    tag = f'"{key}"'
    headers = {**_HEADERS, "ETag": tag, "Cache-Control": "public, max-age=31536000, immutable"}
    cached_tags = request.headers.get("if-none-match", "")
    if cached_tags.strip() == "*" or tag in [
        candidate.strip().removeprefix("W/") for candidate in cached_tags.split(",")
    ]:
        return Response(status_code=304, headers=headers)
    headers["Content-Location"] = f"/images/{key}.{image_format}"
    return Response(content, headers=headers, media_type=MEDIA_TYPES[image_format])


def _failure_response(info: JobInfo) -> Response:
    """Build the error response for a job that is dead or cancelled, and therefore has neither an image nor faults."""
    last = tasks.app.job(info.id).attempts[-1:]
    if info.state == "dead" and last and last[0].outcome in _OVER_LIMIT_OUTCOMES:
        return _faults_response(
            [Fault("", f"The chart exceeded its time or memory limit, or crashed the renderer: {info.error}.")]
        )
    return problem(
        410 if info.state == "cancelled" else 500, f"The chart was not drawn: {info.error or 'the job was cancelled'}."
    )


# ── the gallery ───────────────────────────────────────────────────────────────────────────────────────────────────────
def show_gallery(_request: Request) -> Response:
    """Serve the gallery page, and enqueue any missing charts at low priority."""
    urls: dict[str, str | None] = {}
    for name, chart_request, order in _gallery():
        exists = tasks.storage.path(order.key, order.format).exists()
        urls[name] = f"images/{_file_name(order)}" if exists else None
        if not exists:
            tasks.enqueue(order, chart_request)
    headers = {**_HEADERS, "Content-Security-Policy": _PAGE_POLICY}
    return Response(page(urls), headers=headers, media_type="text/html")


@cache
def _gallery() -> list[tuple[str, ChartRequest, Order]]:
    bodies = {name: msgspec.json.encode({**body, "priority": "low"}) for name, body in gallery().items()}
    return [(name, request, build_order(request)) for name, body in bodies.items() for request in [read_request(body)]]


def _file_name(order: Order) -> str:
    return f"{order.key}.{order.format}"


# ── responses ─────────────────────────────────────────────────────────────────────────────────────────────────────────
def _faults_response(faults: Sequence[Fault]) -> Response:
    detail = " ".join(f"{fault.at}: {fault.says}" if fault.at else fault.says for fault in faults[:3])
    return problem(422, detail, errors=faults[:50])


def problem(status: int, detail: str, **more: Any) -> Response:
    """Build an RFC 9457 problem response."""
    body = {"type": "about:blank", "title": HTTPStatus(status).phrase, "status": status, "detail": detail, **more}
    return Response(msgspec.json.encode(body), status, _HEADERS, "application/problem+json")


async def unavailable(_request: Request, error: Exception) -> Response:
    """Respond with 503 when the store is unreachable or full, or when the queue is not accepting jobs."""
    return problem(503, str(error))


def _json_response(status: int, body: dict[str, Any], headers: dict[str, str]) -> Response:
    return Response(msgspec.json.encode(body), status, {**_HEADERS, **headers}, "application/json")
