"""Provide field names and values for the search bar's autocompletion in `static/search.js`."""

from __future__ import annotations

from collections.abc import Iterable

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from relet.formats.redact import is_secret_name, redact
from relet.job.state import State
from relet.operations import jobs
from relet.operations.perform import check_permission
from relet.operations.visitor import Visitor
from relet.rules.limits.customer import ARGS, CUSTOMER, TENANT
from relet.rules.monitoring.search import DURATION_FIELDS, FIELDS, FLAG_FIELDS, TIME_FIELDS, quoted
from relet.store.port.page import MAX_PAGE_SIZE
from relet.web.pages.jobs import known_names
from relet.web.pages.layout import Layout, query_of
from relet.web.pages.page import PageRequest

_FIXED_VALUES: dict[str, tuple[str, ...]] = {
    "state": tuple(state.value for state in State),
    **dict.fromkeys(TIME_FIELDS, ("15m", "1h", "24h", "7d", "today", "yesterday")),
    **dict.fromkeys(DURATION_FIELDS, ("1s", "10s", "1m", "10m")),
    **dict.fromkeys(FLAG_FIELDS, ("true", "false")),
}


async def serve_completions(layout: Layout, request: Request, visitor: Visitor) -> Response:
    """Return, as a JSON list, the values of the field in `?field=`, or the names of all fields if none is given."""
    check_permission(jobs.ls, visitor)
    return JSONResponse(await layout.read(visitor, completions, query_of(request)))


def completions(request: PageRequest) -> list[str]:
    """Return field names or values as they are written in a search. Secrets are left out."""
    if field := request.param("field"):
        return [quoted(value) for value in _values(request, field) if redact(value) == value]
    return [f"{name}:" for name in (*FIELDS, *_argument_fields(request))]


def _argument_fields(request: PageRequest) -> list[str]:
    tasks = request.call.app.tasks.values() if request.may("tasks.list") else ()
    return sorted(
        {ARGS + name for task in tasks for name in task._codec.signature.parameters if not is_secret_name(name)}
    )


def _values(request: PageRequest, field: str) -> Iterable[str]:
    if field in ("queue", "task"):
        return sorted(known_names(request)[field])
    if field == "worker" and request.may("workers.list"):
        return sorted({worker.name for worker in request.read("workers.list").workers})
    if field in (CUSTOMER, TENANT, *_argument_fields(request)) and request.may("customers.list"):
        return [row.value for row in request.read("customers.list", field=field, limit=MAX_PAGE_SIZE).customers]
    return _FIXED_VALUES.get(field, ())
