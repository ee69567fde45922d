"""Python's door: values of a program as operations take them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from datetime import datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Protocol, TypeVar, cast
from uuid import UUID

from relet.job.moment import to_at
from relet.operations.operation import AnyOperation, Host, Invocation, Operation, Trace
from relet.operations.pages import ListPage, walked
from relet.operations.perform import perform, taken
from relet.operations.visitor import Role, Visitor

P = TypeVar("P", bound=ListPage)
T = TypeVar("T")


class Steered(Host, Protocol):
    """An app that a program steers."""

    def who(self, by: str) -> str:
        """The name under which a person acts."""
        ...


def do(app: Steered, operation: Operation[T], by: str = "", /, **given: Any) -> T:
    """Use an operation in the name of `by`, by default that of the process's user. What is None is left out. Raises what the
    operation raises."""
    return _done(app, operation, by, given)[0]


def changed(app: Steered, operation: AnyOperation, by: str = "", /, **given: Any) -> int:
    """The same; returns how many things were changed."""
    return _done(app, operation, by, given)[1].done or 0


def do_once(app: Steered, operation: Operation[T], job_id: UUID, /, **given: Any) -> T:
    """The same under this id for the job that it makes: done again, it is done once."""
    return _done(app, operation, "", given, job_id=job_id)[0]


def each(app: Steered, operation: AnyOperation, by: str = "", /, **given: Any) -> list[Any]:
    """Use an operation on many things; what became of each, or would with `dry_run`."""
    found: list[Any] = []
    _done(app, operation, by, given, found.append)
    return found


def listed(
    app: Steered,
    operation: Operation[P],
    items: Callable[[P], Sequence[T]],
    before: Any = None,
    limit: int | None = None,
    /,
    **given: Any,
) -> Iterator[T]:
    """At most so many things of a list, by default all of them, page by page."""

    def ask(before: Any, limit: int) -> P:
        return do(app, operation, before=before, limit=limit, **given)

    return walked(ask, items, before, limit)


def _done(
    app: Steered,
    operation: Operation[T],
    by: str,
    given: Mapping[str, Any],
    each: Callable[[Any], object] | None = None,
    job_id: UUID | None = None,
) -> tuple[T, Trace]:
    said = {name: _plain(name, value) for name, value in given.items() if value is not None}
    with ExitStack() as held:
        store = held.enter_context(app.shared.use())
        visitor = Visitor(app.who(by), Role.ADMIN, "python")
        makes = app.ids.job() if job_id is None else job_id.bytes
        call = Invocation(app, store, visitor, makes, held=held, each=each)
        return perform(call, operation, taken(said, operation.takes)), call.trace


def _plain(name: str, value: Any) -> Any:
    match value:
        case datetime():
            to_at(value, name=name)
            return value.isoformat()
        case timedelta():
            return value.total_seconds()
        case UUID() | Decimal():
            return str(value)
        case Enum():
            return value.value
        case list() | tuple():
            return [_plain(name, one) for one in cast("Sequence[Any]", value)]
        case _:
            return value
