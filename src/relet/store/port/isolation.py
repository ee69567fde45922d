"""The interface for running background work in pieces, so that one bad job or other item does not stop the rest.

The base class `Isolation` lets every error reach the caller. Workers use `relet.store.db.quarantine.Quarantine`
instead, which skips the items that cause errors.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Hashable, Iterable
from typing import NamedTuple, TypeVar, cast
from uuid import UUID

from relet.errors import Contended, OutcomeUnknown, SchemaMismatch, StoreFull, StoreUnavailable

T = TypeVar("T")
R = TypeVar("R")

NO_LIMIT = 2**30


class Item(NamedTuple):
    """One job, schedule or other object that background work processes, and can skip if it causes errors."""

    kind: str
    key: Hashable

    def __str__(self) -> str:
        key: object = self.key
        parts = cast("tuple[object, ...]", key) if isinstance(key, tuple) else (key,)
        words = [str(UUID(bytes=part) if isinstance(part, bytes) else part) for part in parts if part not in (None, "")]
        return " ".join([self.kind, *words])


def is_item_error(error: BaseException) -> bool:
    """Return whether this error may be caused by one bad row, such as a job, which could then be skipped.

    Returns False for problems of the whole store, such as outages, lock contention and a full disk.
    """
    of_store = (StoreUnavailable, Contended, OutcomeUnknown, StoreFull, SchemaMismatch, MemoryError)
    return isinstance(error, Exception) and not isinstance(error, of_store)


def _first_column(row: object) -> Hashable:
    return cast("Hashable", row[0] if isinstance(row, tuple) else row)


class Selection:
    """A filter that keeps one bad row from blocking a maintenance task, such as deleting old jobs.

    The task reads up to `read_limit` rows and filters them with `take()`, which drops rows that have caused errors
    before. The filter remembers the remaining rows, because they are the suspects if the task now fails.
    """

    def __init__(
        self,
        limit: int = NO_LIMIT,
        read_limit: int | None = None,
        skip: Container[Item] = (),
        only: Container[Item] | None = None,
    ) -> None:
        self.limit = limit
        self.read_limit = limit if read_limit is None else read_limit
        """How many rows to read in order to get `limit` usable ones. Rows known to cause errors will be skipped."""
        self._skip = skip
        self._only = only
        self.taken: list[Item] = []
        """The items, such as jobs, that the latest `take()` call chose for processing."""
        self.skipped: list[Item] = []
        """The items, such as jobs, that the last call to `take()` skipped because they had caused errors before."""
        self.took_all = True

    def take(
        self, rows: Iterable[T], kind: str, key: Callable[[T], Hashable] = _first_column, max_rows: int = NO_LIMIT
    ) -> list[T]:
        """Return up to `max_rows` of these rows to process now, leaving out rows that have caused errors before.

        `kind` says what the rows are, such as "job". `key(row)` returns a row's id, by default its first column.
        """
        chosen: list[T] = []
        max_rows = min(max_rows, self.limit)
        self.taken = []
        self.skipped = []
        self.took_all = True
        for row in rows:
            item = Item(kind, key(row))
            if item in self._skip:
                self.skipped.append(item)
                self.took_all = False
            elif len(chosen) < max_rows and (self._only is None or item in self._only):
                chosen.append(row)
                self.taken.append(item)
            else:
                self.took_all = False
        return chosen


class Isolation:
    """Decides what happens when part of a worker's background work raises an error.

    Each method takes a `name` for the work, which is reported if no single item is to blame.
    """

    has_skipped_items = False
    """True if the current maintenance run has skipped a job or other item that causes errors."""

    def batch(self, name: str, attempt: Callable[[Selection], R], limit: int = NO_LIMIT) -> list[R]:  # noqa: ARG002  for subclasses
        """Process up to `limit` items, such as jobs, in a transaction. The callback `attempt` runs that transaction.

        After a failure, the callback may be called several more times to find the item that caused it. The callback
        must therefore query its rows afresh each time. Returns the results of the successful calls.
        """
        return [attempt(Selection(limit))]

    def run_one(self, name: str, action: Callable[[], R]) -> R | None:
        """Run a piece of background work that cannot be split. Returns None if it failed or was postponed."""
        results = self.batch(name, lambda _selection: action())
        return results[0] if results else None

    def with_fallback(self, name: str, fast: Callable[[], R], item_by_item: Callable[[], R]) -> R:  # noqa: ARG002  for subclasses
        """Call `fast`, a function that does a batch of background work all at once.

        This base class ignores `item_by_item`, a slower function that does the same work in small parts. The subclass
        `Quarantine` falls back to it while `fast` keeps failing, so that a damaged row can be skipped.
        """
        return fast()
