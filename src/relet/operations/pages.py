"""A list that comes page by page, for doors that want more than one of them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Protocol, TypeVar
from uuid import UUID

PAGE = 500
"""So many things an operation lists at once."""


class ListPage(Protocol):
    """A page of a list."""

    @property
    def next(self) -> UUID | None:
        """Behind what the next one begins; None: this is the last one."""
        ...


P = TypeVar("P", bound=ListPage)
T = TypeVar("T")


def walked(
    ask: Callable[[Any, int], P], items: Callable[[P], Sequence[T]], before: Any = None, limit: int | None = None
) -> Iterator[T]:
    """At most so many of them, by default all. `ask` is given behind what a page begins, and how many it may have."""
    left = limit
    while left is None or left > 0:
        page = ask(before, PAGE if left is None else min(left, PAGE))
        yield from items(page)
        left = None if left is None else left - len(items(page))
        before = page.next
        if before is None:
            return
