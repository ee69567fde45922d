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
"""Where to find unfinished work in the database, as (table, id column, SQL condition).

For example, `("batch", "id", "ended_at is null")` finds the unfinished batches. `relet move` must copy this work, and
the data that it refers to, before the new database can be used.
"""

Reference = tuple[str, str, tuple[str, ...]]
"""A way to look up the data related to a job or batch: (table, indexed column to search, id columns to read).

For example, `("member", "job_id", ("batch_id",))` finds a job's batch. `relet move` uses these lookups to find the data
that unfinished jobs need.
"""

_DIRECT: tuple[Reference, ...] = (
    ("edge", "child_id", ("parent_id",)),
    ("edge", "parent_id", ("child_id",)),
    ("member", "job_id", ("batch_id",)),
    ("delivery", "sender_id", ("id", "job_id")),
)
"""The links from an unfinished job to related data, such as its parent jobs, that must be copied along with it.

These links are not followed recursively. A job reads the results of its parents, but not those of its grandparents.
"""

_TRANSITIVE: tuple[Reference, ...] = (
    ("step", "job_id", ("child_id", "batch_id")),
    ("flow", "job_id", ("undo_id", "undoes")),
    ("member", "batch_id", ("job_id",)),
)
"""The references between tables that are followed recursively when an unfinished job is copied to another database.

For example, a flow needs its child flows and their children too, because undoing the flow undoes them all.
"""


class NeededIds:
    """The ids of the jobs and related data that `relet move` must copy before the new store can be used.

    The ids are kept in a temporary file, to save memory. A resumed move collects them again and gets the same ids,
    because the old store does not change during a move.
    """

    def __init__(self) -> None:
        self._db = ApswDriver("")
        self._db.execute("create table needed (id blob not null primary key, depth integer not null) without rowid")
        self._db.execute("begin")

    def collect(self, source: Transaction) -> None:
        """Collect the ids that `relet move` must copy first: the unfinished work and the data that it refers to."""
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
        """Yield the ids of the flows that started the unfinished jobs, so that they are copied with those jobs.

        A child job needs its flow's data. For example, its retry is refused if the flow was cancelled.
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
        """Yield the collected ids, which `relet move` must copy first, in sorted chunks.

        `depth` selects only the ids at one distance from unfinished work. Depth 0 is that work itself, such as a
        pending job. Depth 1 is what it refers to, such as the job's finished parent, and so on.
        """
        sql = f"select id from needed where id > ? and depth = coalesce(?, depth) order by id limit {_PAGE_IDS}"
        last = b""
        while page := [row[0] for row in self._db.execute(sql, (last, depth))]:
            yield page
            last = page[-1]

    def without(self, rows: Iterable[Row], position: int) -> Iterator[Row]:
        """Filter out the rows that belong to unfinished work, which is copied to the new database separately.

        `position` is the index of the id column in each row.
        """
        for row in rows:
            if not self._db.execute("select 1 from needed where id = ?", (row[position],)):
                yield row

    def close(self) -> None:
        self._db.close()
