"""The names that the command palette (Ctrl+K) can jump to: queues, tasks, scheduled tasks and limits."""

from __future__ import annotations

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from relet.operations.visitor import Visitor
from relet.web.filters import segment
from relet.web.pages.layout import Layout
from relet.web.pages.page import PageRequest

PaletteEntry = tuple[str, str, str]
"""A palette entry as (kind, name, path relative to the dashboard)."""

_LISTS = (
    ("queue", "queues.list", "queues", "/queues/{}"),
    ("task", "tasks.list", "tasks", "/jobs?q=task:{}"),
    ("routine", "routines.list", "routines", "/routines/{}"),
    ("schedule", "schedules.list", "schedules", "/schedules/{}"),
    ("limit", "limits.list", "limits", "/limits/{}"),
)


async def serve_entries(layout: Layout, _request: Request, visitor: Visitor) -> Response:
    """Return the entries of the command palette (Ctrl+K) that the user may see, as JSON."""
    return Response(msgspec.json.encode(await layout.read(visitor, palette_entries)), media_type="application/json")


def palette_entries(request: PageRequest) -> list[PaletteEntry]:
    """List the entries of the command palette (Ctrl+K) that the user may see, grouped by kind."""
    return [
        (kind, record.name, path.format(segment(record.name)))
        for kind, operation, field, path in _LISTS
        if request.may(operation)
        for record in getattr(request.read(operation), field)
    ]
