"""Operations on saved views. A view is a job search that was saved under a name in the dashboard."""

from __future__ import annotations

from typing import Annotated

import msgspec

from relet.errors import NotFound
from relet.operations.operation import Input, Invocation, Name, act, query
from relet.records.admin import SavedView
from relet.records.record import Record


class OneView(Input):
    """The name of one view, which is a saved job search of the dashboard."""

    name: Name


class SaveView(OneView):
    """The name and the search query of a view to save."""

    query: Annotated[str, msgspec.Meta(min_length=1, max_length=2_000)]
    """The query as it is typed into the search bar, for example `state:dead customer:acme`."""


class ViewList(Record, frozen=True):
    """The saved job searches (views) of the dashboard, ordered by name."""

    views: list[SavedView]


@query("views.list", "/views")
def ls(call: Invocation, _params: Input) -> ViewList:
    """List the saved views of the dashboard."""
    return ViewList([SavedView(*row) for row in call.store.insights.views()])


@act("views.save", "/views/{name}", method="PUT")
def save(call: Invocation, params: SaveView) -> SavedView:
    """Save a search query under a name for all dashboard users. An existing view of that name is replaced."""
    return call.change(
        lambda: _read_view(call, params), lambda: call.store.save_view(params.name, params.query, call.by)
    )


@act("views.delete", "/views/{name}", method="DELETE")
def delete(call: Invocation, params: OneView) -> SavedView:
    """Delete a saved view."""
    return call.remove(lambda: _read_view(call, params), lambda: call.store.delete_view(params.name))


def _read_view(call: Invocation, params: OneView) -> SavedView:
    match = next((view for view in ls.run(call, params).views if view.name == params.name), None)
    if match is None:
        raise NotFound(f"There is no saved view {params.name!r} on the dashboard.")
    return match
