"""Keep one bad job from blocking a worker's background work, such as making delayed jobs ready.

If a batch of such work fails, this module finds the items that caused the error, such as jobs or schedules. It reports
them, and skips them until they work again.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from relet.formats.textsafe import describe, stack_of
from relet.runtime.clock import HOUR, MINUTE, MS, SECOND, Clock
from relet.runtime.events import Emitter
from relet.store.port.isolation import NO_LIMIT, Isolation, Item, Selection, is_item_error

R = TypeVar("R")

FIRST_RETRY_US = SECOND
MAX_RETRY_US = MINUTE
FAILED_RETRIES = 10
"""Once this many known bad rows have failed again in one batch, the remaining ones wait for a later batch."""
SEARCH_US = 500 * MS
"""The time limit for finding the bad item of a batch. A longer search would hold up other background work."""
REPORTS_PER_MINUTE = 10
REPORT_AGAIN_US = HOUR
FORGET_US = 30 * MINUTE
"""How long a worker remembers an item, such as a job, that made its background work fail.

If the worker does not come across the item again within this time, it assumes that the item was deleted or that another
worker has processed it.
"""


@dataclass
class _Failure:
    """The record of one bad item, which determines when it is tried again and when its error is reported."""

    seen_at: int
    retry_at: int = 0
    delay_us: int = 0
    reported_at: int | None = None

    @property
    def has_failed_alone(self) -> bool:
        """Whether the item has failed by itself. One that has failed only as part of a batch may be fine."""
        return self.delay_us > 0


@dataclass
class _FailingItems:
    """The items on which one background operation keeps failing."""

    failures: dict[Item, _Failure] = field(default_factory=dict[Item, _Failure])
    skipped_rows: int = 0
    """How many rows of the last batch were skipped because they belong to items that keep failing.

    The next query raises its LIMIT by this number, so that it still returns a full batch of good rows. Counting the
    items would not do, because one item, such as a job, can have many rows.
    """


@dataclass
class _Batch(Generic[R]):
    """One batch of background work: the function that does it, its bad items, and the results so far."""

    piece: _FailingItems
    attempt: Callable[[Selection], R]
    limit: int
    results: list[R]

    @property
    def read_limit(self) -> int:
        return self.limit + max(len(self.piece.failures), self.piece.skipped_rows)


class Quarantine(Isolation):
    """Finds and skips the items, such as jobs, that make a worker's background work fail. Not thread-safe.

    A batch of work is first tried as a whole, leaving out the known bad items. If it fails, it is tried again in
    smaller groups, in the same order. An item that fails on its own is reported, and is retried later with a delay that
    doubles each time. Bad items stay in the store, and only this process knows about them.
    """

    def __init__(self, task_name: str, clock: Clock, emit: Emitter) -> None:
        self._task_name = task_name
        self._clock = clock
        self._emit = emit
        self._pieces: dict[str, _FailingItems] = {}
        self._uses_fallback: set[str] = set()
        self._left_out = 0
        self._report_times: list[int] = []
        self._batch_reported_at: int | None = None
        self._interruption: Exception | None = None
        self.more_work = False
        """Whether this background work should run again soon, because errors kept it from finishing."""

    @contextmanager
    def run(self) -> Generator[None]:
        """Wrap one round of background work. If a database error cuts a batch short, raise it at the end of the block.

        For example, the database may go down after half of a batch of old jobs has been deleted. The code in the block
        still receives the results for that half.
        """
        self.has_skipped_items = False
        self.more_work = False
        self._interruption = None
        self._forget_unseen()
        yield
        if self._interruption is not None:
            raise self._interruption

    def with_fallback(self, name: str, fast: Callable[[], R], item_by_item: Callable[[], R]) -> R:
        failure: Exception | None = None
        if name not in self._uses_fallback:
            try:
                return fast()
            except Exception as error:
                if not is_item_error(error):
                    raise
                failure = error
            self._uses_fallback.add(name)
        left_out = self._left_out
        result = item_by_item()
        if self._left_out == left_out:
            self._uses_fallback.discard(name)
            if failure is not None:
                self._report_batch(name, failure)
        return result

    def batch(self, name: str, attempt: Callable[[Selection], R], limit: int = NO_LIMIT) -> list[R]:
        batch = _Batch(self._pieces.get(name) or _FailingItems(), attempt, limit, [])
        try:
            self._process(batch, Item(name, None))
        except Exception as error:
            if not batch.results:
                raise
            # Raising now would lose the results of the rows that are already committed, so save the error for later.
            self._interruption = error
            self._leave_out()
        finally:
            if batch.piece.failures:
                self._pieces[name] = batch.piece
            else:
                self._pieces.pop(name, None)
        return batch.results

    def _process(self, batch: _Batch[R], batch_item: Item) -> None:
        """Run one batch of background work, and find the bad items if it fails.

        1. Run the batch without the items, such as jobs, that are known to fail.
        2. If it fails, run it again in smaller groups, until the items that cause the error are found.
        3. Retry the known bad items whose delay has passed.

        The batch can also fail before it has any items, for example in its first query. The error is then recorded for
        `batch_item`, a placeholder, and the whole batch is retried after a delay.
        """
        failures = batch.piece.failures
        if batch_item in failures and not self._due(batch.piece, [batch_item]):
            self._leave_out()
            return
        selection = Selection(batch.limit, batch.read_limit, skip=failures)
        error = self._try(batch, selection)
        if error is not None and not selection.taken:
            self._record(batch.piece, batch_item, error)
            return
        failures.pop(batch_item, None)
        if len(selection.skipped) > max(len(failures), batch.piece.skipped_rows):
            # Run again soon, because the skipped bad rows may have pushed good rows beyond the query's LIMIT.
            self.more_work = self.more_work or batch.limit != NO_LIMIT
        batch.piece.skipped_rows = len(selection.skipped)
        due = self._due(batch.piece, list(dict.fromkeys(selection.skipped)))
        untried = [item for item in due if not failures[item].has_failed_alone]
        retries = [item for item in due if failures[item].has_failed_alone]
        if error is not None:
            suspects = list(dict.fromkeys(selection.taken))
            self.more_work = self.more_work or batch.limit != NO_LIMIT
            left_out = self._left_out
            self._search(batch, suspects, max(1, len(suspects) // 2), NO_LIMIT)
            if self._left_out == left_out:
                self._report_batch(batch_item.kind, error)
        else:
            self._search(batch, untried, 1, NO_LIMIT)
        self._search(batch, retries, 1, FAILED_RETRIES)
        if any(item in failures for item in selection.skipped):
            self._leave_out()

    def _search(self, batch: _Batch[R], items: Sequence[Item], size: int, most_failures: int) -> None:
        """Find which of these items, such as jobs, made a batch fail, by retrying them in groups, in order.

        The group size doubles after a success and halves after a failure.
        """
        deadline = self._clock.steady() + SEARCH_US
        start = 0
        while start < len(items) and most_failures:
            if start and batch.limit != NO_LIMIT and self._clock.steady() > deadline:
                self._set_aside(batch.piece, items[start:])
                return
            group = items[start : start + size]
            selection = Selection(batch.limit, batch.read_limit, only=frozenset(group))
            error = self._try(batch, selection)
            if error is None:
                for item in selection.taken:
                    batch.piece.failures.pop(item, None)
                start += len(group)
                size = min(2 * size, batch.limit)
            elif len(group) > 1:
                size = len(group) // 2
            else:
                self._record(batch.piece, group[0], error)
                most_failures -= 1
                start += 1
                size = 1

    def _set_aside(self, piece: _FailingItems, items: Sequence[Item]) -> None:
        """Stop searching a failed batch for its bad item, because the search is taking too long.

        `items` have not been tried yet. They are marked as suspects, so that the next batch handles newer items first
        and tries these afterwards.
        """
        now = self._clock.steady()
        for item in items:
            piece.failures.setdefault(item, _Failure(now))
        self.more_work = True
        self._leave_out()

    def _try(self, batch: _Batch[R], selection: Selection) -> Exception | None:
        """Process the selected items once. Return an error that an item may have caused, and raise any other."""
        try:
            batch.results.append(batch.attempt(selection))
        except Exception as error:
            if not is_item_error(error):
                raise
            return error
        return None

    def _due(self, piece: _FailingItems, candidates: Sequence[Item]) -> list[Item]:
        """Return the bad items whose retry delay has passed, most overdue first. Mark all `candidates` as just seen."""
        now = self._clock.steady()
        for item in candidates:
            piece.failures[item].seen_at = now
        due = [item for item in candidates if piece.failures[item].retry_at <= now]
        return sorted(due, key=lambda item: piece.failures[item].retry_at)

    def _record(self, piece: _FailingItems, item: Item, error: Exception) -> None:
        now = self._clock.steady()
        failure = piece.failures.setdefault(item, _Failure(now))
        failure.delay_us = min(max(FIRST_RETRY_US, 2 * failure.delay_us), MAX_RETRY_US)
        failure.retry_at = now + failure.delay_us
        self._leave_out()
        if failure.reported_at is not None and now - failure.reported_at < REPORT_AGAIN_US:
            return
        self._report_times = [at for at in self._report_times if now - at < MINUTE]
        # Limit the error reports per minute. An item that is left out is reported when it fails again.
        if len(self._report_times) < REPORTS_PER_MINUTE:
            self._report_times.append(now)
            failure.reported_at = now
            facts = {"item": str(item), "error": describe(error), "stack": stack_of(error)}
            self._emit("maintenance.item_failed", name=self._task_name, **facts)

    def _report_batch(self, name: str, error: Exception) -> None:
        """Report that maintenance failed on a whole batch of items, but succeeded after the batch was split up.

        This may point to a bug. It also slows the worker down, because splitting needs many small transactions.
        """
        now = self._clock.steady()
        if self._batch_reported_at is None or now - self._batch_reported_at >= REPORT_AGAIN_US:
            self._batch_reported_at = now
            facts = {"batch": name, "error": describe(error), "stack": stack_of(error)}
            self._emit("maintenance.batch_failed", name=self._task_name, **facts)

    def _leave_out(self) -> None:
        self._left_out += 1
        self.has_skipped_items = True

    def _forget_unseen(self) -> None:
        oldest = self._clock.steady() - FORGET_US
        for name, piece in list(self._pieces.items()):
            piece.failures = {item: failure for item, failure in piece.failures.items() if failure.seen_at >= oldest}
            if not piece.failures:
                del self._pieces[name]
