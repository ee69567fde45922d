"""Find the jobs, batches and webhook messages that must be copied before a moved store can be used.

They are the unfinished jobs and everything that those jobs can still read, such as the result of a finished parent.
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
"""Where the search begins for the data that a moved store needs at once, as (table, id column, row condition)."""

Reference = tuple[str, str, tuple[str, ...]]
"""A link to follow when finding the rows to copy first: (table, indexed id column, columns with related ids)."""

_DIRECT: tuple[Reference, ...] = (
    ("edge", "child_id", ("parent_id",)),
    ("edge", "parent_id", ("child_id",)),
    ("member", "job_id", ("batch_id",)),
    ("delivery", "sender_id", ("id", "job_id")),
)
"""The references that are followed only one step from an unfinished job when choosing what to copy first.

For example, a job reads the results of its parents, but not those of its grandparents.
"""

_TRANSITIVE: tuple[Reference, ...] = (
    ("step", "job_id", ("child_id", "batch_id")),
    ("flow", "job_id", ("undo_id", "undoes")),
    ("member", "batch_id", ("job_id",)),
)
"""The references between jobs that are followed to any depth when choosing what to copy first.

Rolling back a flow also rolls back its child flows, and their children in turn.
"""


class NeededIds:
    """The ids that must be copied before a moved store can be used. A temporary file holds them, to save memory.

    The source does not change during a move, so a resumed move finds the same ids again.
    """

    def __init__(self) -> None:
        self._db = ApswDriver("")
        self._db.execute("create table needed (id blob not null primary key, depth integer not null) without rowid")
        self._db.execute("begin")

    def collect(self, source: Transaction) -> None:
        """Collect the ids of the source store's unfinished work, and of everything that this work can still read."""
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
        """Yield the ids of the flows that started the unfinished jobs. They must be copied together with those jobs.

        For example, the retry of a child job is refused if its flow was cancelled, and checking that needs the flow.
        """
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
        """Yield the collected ids in ascending pages. With `depth`, only those that many links from unfinished work."""
        sql = f"select id from needed where id > ? and depth = coalesce(?, depth) order by id limit {_PAGE_IDS}"
        last = b""
        while page := [row[0] for row in self._db.execute(sql, (last, depth))]:
            yield page
            last = page[-1]

    def without(self, rows: Iterable[Row], position: int) -> Iterator[Row]:
        """Yield the rows whose id is not among the collected ids. `position` is the index of the id column."""
        for row in rows:
            if not self._db.execute("select 1 from needed where id = ?", (row[position],)):
                yield row

    def close(self) -> None:
        self._db.close()
