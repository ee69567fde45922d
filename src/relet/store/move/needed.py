"""Find the jobs, batches and webhook messages that must be in the target before it takes work.

These are the unfinished jobs and everything that they can still read, such as the result of a finished parent.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from relet.job.job import options_of
from relet.store.db.db_connection import Row
from relet.store.move.database import Table, Transaction
from relet.store.move.tables import UNFINISHED
from relet.store.sqlite.driver import ApswDriver

_PAGE_IDS = 2_000

_ROOTS = (
    *((table, "job_id", "true") for table in (*UNFINISHED, "unique_key", "control", "slot", "order_line", "outbox")),
    ("batch", "id", "ended_at is null"),
    ("step", "child_id", "state = 'open' and child_id is not null"),
    ("crowd", "parent_id", "true"),
    ("share", "last_id", "true"),
    ("firing", "job_id", "job_id is not null and ended_at is null"),
    ("once", "job_id", "status is null"),
)
"""Where the search starts: a table, its column with ids, and a condition on its rows."""

Reference = tuple[str, str, tuple[str, ...]]
"""A table, an indexed column that holds a needed id, and the columns whose ids are then needed too."""

_DIRECT: tuple[Reference, ...] = (
    ("edge", "child_id", ("parent_id",)),
    ("edge", "parent_id", ("child_id",)),
    ("member", "job_id", ("batch_id",)),
    ("delivery", "sender_id", ("id", "job_id")),
)
"""The references that are followed only from the roots. A job reads its parents, but not their parents."""

_TRANSITIVE: tuple[Reference, ...] = (
    ("step", "job_id", ("child_id", "batch_id")),
    ("flow", "job_id", ("undo_id", "undoes")),
    ("member", "batch_id", ("job_id",)),
)
"""The references that are followed to any depth, because undoing a flow also undoes its finished child flows."""


class NeededIds:
    """A set of ids in a temporary file, so that its size is not limited by memory.

    A closed source never changes, so a move that is resumed finds the same set again.
    """

    def __init__(self) -> None:
        self._db = ApswDriver("")
        self._db.execute("create table needed (id blob not null primary key, depth integer not null) without rowid")
        self._db.execute("begin")

    def collect(self, source: Transaction) -> None:
        """Fill the set from the source."""
        for table, column, condition in _ROOTS:
            self._add(source.scan(Table(table, (column,)), condition), 0)
        self._follow(source, _DIRECT, 0)
        self._add(self._parent_flows(source), 1)
        depth = 0
        while self._db.execute("select 1 from needed where depth = ? limit 1", (depth,)):
            self._follow(source, _TRANSITIVE, depth)
            depth += 1

    def _follow(self, source: Transaction, references: Sequence[Reference], depth: int) -> None:
        for table, column, referenced in references:
            if source.has_rows(table):
                for ids in self.pages(depth):
                    self._add(source.scan_ids(Table(table, referenced), column, ids), depth + 1)

    def _parent_flows(self, source: Transaction) -> Iterator[Row]:
        """Yield the flows that started the roots. For example, the child of a cancelled flow must not be retried."""
        if not source.has_rows("flow"):
            return
        for ids in self.pages(0):
            for (options,) in source.scan_ids(Table("job", ("options",)), "id", ids):
                if flow := options_of(options).flow:
                    yield (bytes.fromhex(flow),)

    def _add(self, rows: Iterable[Row], depth: int) -> None:
        values = ((value, depth) for row in rows for value in row if value is not None)
        self._db.raw.executemany("insert or ignore into needed values (?, ?)", values)

    def pages(self, depth: int | None = None) -> Iterator[list[bytes]]:
        """Yield the ids in ascending pages: all of them, or those that are `depth` references away from a root."""
        sql = f"select id from needed where id > ? and depth = coalesce(?, depth) order by id limit {_PAGE_IDS}"
        last = b""
        while page := [row[0] for row in self._db.execute(sql, (last, depth))]:
            yield page
            last = page[-1]

    def without(self, rows: Iterable[Row], position: int) -> Iterator[Row]:
        """Yield the rows whose id in the column at `position` is not in the set."""
        for row in rows:
            if not self._db.execute("select 1 from needed where id = ?", (row[position],)):
                yield row

    def close(self) -> None:
        self._db.close()
