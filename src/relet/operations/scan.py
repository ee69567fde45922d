"""Read the jobs or dead letters that match a filter, newest first, in windows.

Most filters have no index, because an index would make every job dearer. A search therefore reads the jobs in the order
of their ids. Each statement covers only a window, which is a range of ids with a limited number of jobs. However large
the store is, no statement reaches its timeout or holds a snapshot for long, and the caller can stop between two pages.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Generic, NamedTuple, TypeVar

from msgspec.structs import replace

from relet.job.state import State
from relet.operations.matching import Matcher
from relet.runtime.clock import pause
from relet.store.port.flows import FlowFilter, FlowRow
from relet.store.port.page import LAST_ID, Window
from relet.store.port.rows import DeadFilter, DeadRow, JobRow
from relet.store.port.store import Store

T = TypeVar("T")

PAGE_SIZE = 500
"""The most rows that one statement returns, unless the caller's first page is larger."""
SCAN_WINDOW = 20_000
"""The most jobs that one statement examines."""
_GROWTH = 4
"""The ratio of each window to the one before it, and of the first window to the number of rows wanted."""
_JOBS_PER_PAUSE_US = 4
"""A scan pauses a microsecond for this many jobs, which is 5 ms after a full window.

SQLite can reuse its write-ahead log only after a checkpoint during which no older read is open.
"""


class Page(NamedTuple, Generic[T]):
    """The matches that one statement of a scan has found. There may be none, even if the scan goes on."""

    rows: list[T]
    before: bytes | None
    """The id below which the scan continues, or None at the end."""
    searched: int
    """About how many jobs this page has covered, for a report of progress."""


def windows(
    store: Store, state: State | None, before: bytes | None = None, size: int | None = None
) -> Iterator[Window]:
    """Divide the jobs of a state, or all jobs, into windows. They grow from `size` jobs to `SCAN_WINDOW`."""
    return _windows(lambda top, count: _window(store, state, top, count), before, size or SCAN_WINDOW)


def scan_jobs(
    store: Store,
    matcher: Matcher,
    state: State | None,
    before: bytes | None = None,
    limit: int = PAGE_SIZE,
    first_window: int | None = None,
) -> Iterator[Page[JobRow]]:
    """Yield the matching jobs of one state, or of all states. `limit` is the size of the first page."""
    wanted = matcher.store_filter
    if wanted.stuck_us is not None:
        if state not in (None, State.RUNNING):
            return iter([Page[JobRow]([], None, 0)])
        state = State.RUNNING
    filters_job_table = wanted.task or wanted.queue or wanted.mentions or wanted.created_after or wanted.created_before

    def next_window(top: bytes | None, size: int) -> Window:
        if state is State.SUCCEEDED and filters_job_table and not wanted.worker:
            return _window_of_succeeded(store, top, size)
        return _window(store, state, top, size)

    def read(window: Window, count: int) -> list[JobRow]:
        return store.insights.jobs(
            replace(wanted, state=window.state, before=window.before, least=window.least, limit=count)
        )

    pages = _pages(_windows(next_window, before, first_window or _GROWTH * limit), read, lambda row: row.id, limit)
    return (
        page._replace(rows=[row for row in page.rows if state in (None, row.state) and matcher.matches(row)])
        for page in pages
    )


def scan_states(
    store: Store, matcher: Matcher, states: Sequence[State], before: bytes | None, limit: int
) -> Iterator[Page[JobRow]]:
    """Yield the matching jobs of several states, merged newest first.

    Each state has its own scan, and the one that has got least far reads next. A job is held back until all scans have
    passed its id. Otherwise a caller that continues from there would miss the newer jobs of another state.
    """
    scans = {state: scan_jobs(store, matcher, state, before, limit) for state in states}
    reached = before or LAST_ID
    cursors = dict.fromkeys(states, reached)
    held: dict[bytes, JobRow] = {}
    searched = 0
    while cursors:
        state = max(cursors, key=cursors.__getitem__)
        page = next(scans[state])
        held |= {row.id: row for row in page.rows}
        searched += page.searched
        if page.before is None:
            del cursors[state]
        else:
            cursors[state] = page.before
        if (passed := max(cursors.values(), default=b"")) < reached:
            rows = [held.pop(job_id) for job_id in sorted(held, reverse=True) if job_id >= passed]
            yield Page(rows, passed or None, searched)
            reached = passed
            searched = 0


def scan_dead(store: Store, wanted: DeadFilter) -> Iterator[Page[DeadRow]]:
    """Yield the dead letters that match the filter. Its `limit` is the size of the first page."""

    def read(window: Window, count: int) -> list[DeadRow]:
        return store.insights.dead(replace(wanted, before=window.before, least=window.least, limit=count))

    dead_windows = windows(store, State.DEAD, wanted.before, _GROWTH * wanted.limit)
    return _pages(dead_windows, read, lambda row: row.job_id, wanted.limit)


def count_dead(store: Store, wanted: DeadFilter, cap: int) -> int:
    """Count the dead letters that match the filter, up to `cap`. The filter's `before` and `limit` are ignored."""
    total = 0
    for window in windows(store, State.DEAD):
        total += store.insights.dead_count(replace(wanted, before=window.before, least=window.least), cap - total)
        if total == cap:
            break
    return total


def scan_flows(store: Store, wanted: FlowFilter) -> Iterator[Page[FlowRow]]:
    """Yield the flows that match the filter. Its `limit` is the size of the first page."""

    def next_window(top: bytes | None, size: int) -> Window:
        return Window(None, store.insights.flow_window(top, size), top, size)

    def read(window: Window, count: int) -> list[FlowRow]:
        return store.insights.flows(replace(wanted, before=window.before, least=window.least, limit=count))

    flow_windows = _windows(next_window, wanted.before, _GROWTH * wanted.limit)
    return _pages(flow_windows, read, lambda row: row.job_id, wanted.limit)


def _windows(next_window: Callable[[bytes | None, int], Window], before: bytes | None, size: int) -> Iterator[Window]:
    """Yield adjoining windows until one has no lower end. They start small, because most lists fill a page at once."""
    while True:
        size = min(size, SCAN_WINDOW)
        window = next_window(before, size)
        yield window
        if window.least is None:
            return
        pause(size // _JOBS_PER_PAUSE_US)
        before = window.least
        size *= _GROWTH


def _window(store: Store, state: State | None, before: bytes | None, size: int) -> Window:
    return Window(state, store.insights.window(before, size, state), before, size)


def _window_of_succeeded(store: Store, before: bytes | None, size: int) -> Window:
    """Return the next window for a search of succeeded jobs that filters on the table `job`.

    Reading a range of that table costs a tenth as much as looking up each finished job in it. So where at least half of
    the jobs have finished, the window covers all states. Elsewhere, as behind a backlog, it skips the unfinished jobs.
    """
    finished = _window(store, State.SUCCEEDED, before, size // 2)
    if finished.least is None:
        return finished
    every = _window(store, None, before, size)
    return every if every.least is None or every.least <= finished.least else finished


def _pages(
    ranges: Iterator[Window], read: Callable[[Window, int], list[T]], id_of: Callable[[T], bytes], limit: int
) -> Iterator[Page[T]]:
    """Read each window in pages, which grow from `limit` rows to `PAGE_SIZE`."""
    for window in ranges:
        unreported = window.size
        while len(rows := read(window, limit)) == limit:
            yield Page(rows, id_of(rows[-1]), limit)
            window = window._replace(before=id_of(rows[-1]))
            unreported -= limit
            limit = max(limit, min(2 * limit, PAGE_SIZE))
        yield Page(rows, window.least, len(rows) if window.least is None else max(0, unreported))
