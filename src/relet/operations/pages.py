"""Iterate over all items of a paginated list."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Protocol, TypeVar
from uuid import UUID

PAGE_SIZE = 500
"""The maximum number of items to request per page."""


class ListPage(Protocol):
    """A page of a list."""

    @property
    def next(self) -> UUID | None:
        """The id to pass when requesting the next page, or None on the last page."""
        ...


P = TypeVar("P", bound=ListPage)
T = TypeVar("T")


def paginate(
    fetch_page: Callable[..., P],
    items: Callable[[P], Sequence[T]],
    cursor: str = "before",
    /,
    limit: int | None = None,
    **params: Any,
) -> Iterator[T]:
    """Yield the first `limit` items of a paginated list, by default all of them.

    `fetch_page` is called with `params` and returns one page. `cursor` names the keyword argument of `fetch_page` that
    says where the page begins, such as "before".
    """
    while limit is None or limit > 0:
        page = fetch_page(**params, limit=PAGE_SIZE if limit is None else min(limit, PAGE_SIZE))
        yield from items(page)
        if page.next is None:
            return
        params[cursor], limit = str(page.next), None if limit is None else limit - len(items(page))
