"""Reading a list across its pages."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Protocol, TypeVar
from uuid import UUID

PAGE = 500
"""The most items that are asked for in one page."""


class ListPage(Protocol):
    """A page of a list."""

    @property
    def next(self) -> UUID | None:
        """The cursor of the next page; None on the last page."""
        ...


P = TypeVar("P", bound=ListPage)
T = TypeVar("T")


def walked(
    ask: Callable[..., P],
    items: Callable[[P], Sequence[T]],
    cursor: str = "before",
    /,
    limit: int | None = None,
    **given: Any,
) -> Iterator[T]:
    """Yield the first `limit` items of a list, by default all. `ask` takes `given` and returns one page; its argument named
    `cursor` says where the page begins."""
    while limit is None or limit > 0:
        page = ask(**given, limit=PAGE if limit is None else min(limit, PAGE))
        yield from items(page)
        if page.next is None:
            return
        given[cursor], limit = page.next, None if limit is None else limit - len(items(page))
