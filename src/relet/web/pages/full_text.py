"""Serve the full text of arguments, results, values and stack traces that are too long for a page, without secrets."""

from __future__ import annotations

from collections.abc import Callable

from starlette.requests import Request
from starlette.responses import Response

from relet.errors import NotFound
from relet.formats.hidden_argument import visible_arguments
from relet.formats.redact import redact, redact_json
from relet.operations.perform import check_permission
from relet.operations.registry import BY_NAME
from relet.operations.selection import require_job
from relet.operations.visitor import Visitor
from relet.records.output import compact, to_output
from relet.web.pages.layout import Layout
from relet.web.pages.page import PageRequest
from relet.web.paths import decode_path_params

TextLoader = Callable[[PageRequest], str]


async def serve_text(layout: Layout, source: tuple[str, TextLoader], request: Request, visitor: Visitor) -> Response:
    """Check the user's permission and return the text as a plain-text response."""
    required_operation, load = source
    check_permission(BY_NAME[required_operation], visitor)
    text = await layout.read(visitor, load, dict(request.query_params), decode_path_params(request.path_params))
    return Response(text, media_type="text/plain; charset=utf-8")


def arguments(request: PageRequest) -> str:
    """Return the complete arguments of a job."""
    return redact_json(visible_arguments(require_job(request.call.store, request.path_params["id"]).args))


def result(request: PageRequest) -> str:
    """Return the complete result of a job."""
    stored = require_job(request.call.store, request.path_params["id"]).result
    return "" if stored is None else redact_json(stored)


def value(request: PageRequest) -> str:
    """Return the whole of a value that a flow has published."""
    published = request.read("jobs.read", id=request.path_params["id"], name=request.path_params["name"])
    return compact(to_output(published)["value"])


def stack(request: PageRequest) -> str:
    """Return the error and stack trace of one attempt."""
    job = require_job(request.call.store, request.path_params["id"])
    for attempt in request.call.store.insights.attempts(job.id):
        if str(attempt.epoch) == request.path_params["claim"]:
            return redact(f"{attempt.error}\n\n{attempt.stack}")
    raise NotFound(f"Attempt {request.path_params['claim']} of this job does not exist or has not finished.")


TEXTS: tuple[tuple[str, tuple[str, TextLoader]], ...] = (
    ("/jobs/{id}/args", ("jobs.show", arguments)),
    ("/jobs/{id}/result", ("jobs.show", result)),
    ("/jobs/{id}/values/{name}", ("jobs.read", value)),
    ("/jobs/{id}/attempts/{claim}", ("jobs.show", stack)),
)
"""The routes for the full texts, each as (URL path, (name of the required permission, function that loads it))."""
