"""Copy a store's rows to another database in batches ("pages") of limited size, and verify the copy.

The source database accepts no writes during the copy.

Some jobs, batches and webhook messages must be copied before the new store can be used. They are the unfinished jobs
and everything that those jobs can still read, such as the result of a finished parent. `NeededIds` finds them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from hashlib import blake2b
from operator import methodcaller
from typing import Literal, NamedTuple

import msgspec

from relet.errors import StoreError
from relet.job.job import options_of
from relet.runtime.clock import DAY, MS
from relet.store.db.db_connection import Row
from relet.store.move.database import (
    COPIED,
    DETAILS,
    JOBS,
    LOWEST_ID,
    OWNER_COLUMNS,
    ROW_FILTERS,
    UNFINISHED,
    Database,
    Table,
    Transaction,
)
from relet.store.sqlite.driver import ApswDriver

PAGE_ROWS = 2_000
PAGE_BYTES = 1_000_000
"""The most data that one transaction copies, unless a single row is larger. This is far below a cluster's limit."""
PARTITIONED_DAYS = 31
"""How many past days get a table partition of their own on PostgreSQL. Older jobs go to the default partition."""

_JOB_SIZES = """select j.id, length(j.args) + coalesce(length(j.options), 0) + coalesce(
        (select coalesce(length(f.result), 0) + coalesce(length(f.error), 0) from relet.finished f where f.job_id = j.id), 0)
    from relet.job j where j.id < :below order by j.id desc limit :limit"""

_encode = msgspec.msgpack.Encoder().encode


# ── Copying ──


class Progress(NamedTuple):
    """A progress report on moving a store. The stage that copies history counts jobs, and other stages count rows."""

    stage: Literal["reserved", "closed", "copying", "verifying", "verified", "switched", "opened", "history", "left"]
    done: int = 0
    total: int = 0


Report = Callable[[Progress], None]


class _Checksum(msgspec.Struct):
    """A row count and an order-independent hash of the rows, used to verify a copy."""

    rows: int = 0
    total: int = 0

    def add(self, rows: Sequence[Row]) -> None:
        self.rows += len(rows)
        self.total += sum(int.from_bytes(blake2b(_encode(row), digest_size=16).digest()) for row in rows)


class Copier:
    """Copies rows from the old store to the new one.

    A few columns exist on only one database engine, and are not copied. They merely cache other data, so they can stay
    null.
    """

    def __init__(self, source: Database, target: Database, needed: NeededIds, report: Report) -> None:
        self._source = source
        self._target = target
        self._needed = needed
        self._report = report
        self._tables: dict[str, Table] = {}
        with source.read() as source_tx, target.read() as target_tx:
            present = source_tx.table_names()
            self._filled = [name for name in COPIED if name in present and source_tx.has_rows(name)]
            for name in (*self._filled, *JOBS):
                columns = source_tx.layout(name).types.keys() & target_tx.layout(name).types.keys()
                self._tables[name] = Table(name, tuple(sorted(columns)))

    def copy_unfinished_work(self) -> None:
        """Copy everything except the history of finished jobs to the empty target, and verify it. Raises StoreError."""
        checksums = {name: _Checksum() for name in COPIED}
        done = 0
        with self._source.read() as source:
            self._target.write(methodcaller("create_partitions", _recent_days_with_jobs(source)))
            for name in self._filled:
                for page in _pages(self._needed_rows(source, self._tables[name])):
                    self._target.write(methodcaller("put", self._tables[name], page))
                    checksums[name].add(page)
                    done += len(page)
                    self._report(Progress("copying", done))
            self._target.write(methodcaller("finish_filling", source.counters()))
        self._verify(checksums, done)

    def _needed_rows(self, source: Transaction, table: Table) -> Iterator[Row]:
        if table.name in OWNER_COLUMNS:
            for ids in self._needed.pages():
                yield from source.scan_ids(table, OWNER_COLUMNS[table.name], ids)
        else:
            yield from source.scan(table, _row_filter(table.name))

    def _verify(self, expected: Mapping[str, _Checksum], total: int) -> None:
        """Verify the finished copy by reading the whole target, which also reveals rows that triggers added or changed."""
        done = 0
        with self._target.read() as target:
            for name, checksum in expected.items():
                found = _Checksum()
                if name in self._filled:
                    for page in _pages(target.scan(self._tables[name], _row_filter(name))):
                        found.add(page)
                        done += len(page)
                        self._report(Progress("verifying", done, total))
                else:
                    found.rows = target.count(name, _row_filter(name))
                if found != checksum:
                    raise _mismatch(name)

    def copy_history(self) -> None:
        """Copy the remaining finished jobs, newest first. The target store may already be in use. Raises StoreError."""
        record = self._target.record
        assert record is not None, "The target is reserved before anything is copied."
        if record.history_below == LOWEST_ID:
            return
        with self._source.read() as source:
            total = source.count("job")
            done = source.count("job", "id >= :low", low=record.history_below)
        job_count = PAGE_ROWS
        while (below := record.history_below) != LOWEST_ID:
            with self._source.read() as source:
                # `_next_range` reads jobs to measure them, and takes only as many as fit into one batch.
                # Let it read at most twice as many as fitted last time, so that few reads are wasted.
                low, job_count = _next_range(source, below, min(2 * job_count, PAGE_ROWS))
                for name in filter(DETAILS.__contains__, self._filled):
                    for page in _pages(self._history_rows(source, name, low, below)):
                        self._target.write(partial(self._put_history, {name: page}))
                jobs = {name: list(self._history_rows(source, name, low, below)) for name in JOBS}
            # Commit the jobs and their states last, in one transaction.
            # Their logs and other details are already copied, so the target database never shows a half-copied job.
            record = msgspec.structs.replace(record, history_below=low)
            self._target.advance(record, partial(self._put_history, jobs))
            done += job_count
            self._report(Progress("history", done, total))

    def _history_rows(self, source: Transaction, name: str, low: bytes, below: bytes) -> Iterator[Row]:
        table = self._tables[name]
        owner = OWNER_COLUMNS[name]
        rows = source.scan(table, f"{owner} >= :low and {owner} < :below", low=low, below=below)
        return self._needed.without(rows, table.columns.index(owner))

    def _put_history(self, pages: Mapping[str, Sequence[Row]], target: Transaction) -> None:
        """Copy rows of finished jobs to the new store, and verify them in the same transaction.

        Verifying later would not work, because the new store may delete old jobs as soon as they are committed.
        """
        for name, page in pages.items():
            table = self._tables[name]
            owner = table.columns.index(OWNER_COLUMNS[name])
            # Do not overwrite a job that has since been enqueued in the new store under the same id.
            taken = set(target.scan_ids(Table("job", ("id",)), "id", [row[owner] for row in page]))
            if rows := [row for row in page if (row[owner],) not in taken]:
                target.put(table, rows)
                if set(target.read_back(table, rows)) != set(rows):
                    raise _mismatch(name)


def clear(target: Database) -> None:
    """Empty the database that a store is being moved to, for example after an interrupted copy."""
    while True:
        with target.read() as tx:
            filled = [name for name in COPIED if tx.has_rows(name, _row_filter(name))]
        if not filled:
            return
        for name in filled:
            target.write(methodcaller("delete_some", name, _row_filter(name)))


def _row_filter(table: str) -> str:
    return ROW_FILTERS.get(table, "true")


def _pages(rows: Iterable[Row]) -> Iterator[list[Row]]:
    page: list[Row] = []
    page_bytes = 0
    for row in rows:
        row_bytes = len(_encode(row))
        if page and (len(page) == PAGE_ROWS or page_bytes + row_bytes > PAGE_BYTES):
            yield page
            page = []
            page_bytes = 0
        page.append(row)
        page_bytes += row_bytes
    if page:
        yield page


def _next_range(source: Transaction, below: bytes, limit: int) -> tuple[bytes, int]:
    """Return the lowest id and the size of the next batch of jobs below the id `below`. The size is 0 at the end."""
    low = LOWEST_ID
    job_count = 0
    page_bytes = 0
    for job_id, size in source.execute(_JOB_SIZES, below=below, limit=limit):
        page_bytes += size
        if job_count and page_bytes > PAGE_BYTES:
            break
        low = job_id
        job_count += 1
    return low, job_count


def _recent_days_with_jobs(source: Transaction) -> list[int]:
    today = source.execute("select relet.now_us()")[0][0] // DAY * DAY
    return [
        day
        for day in range(today - PARTITIONED_DAYS * DAY, today + DAY, DAY)
        if source.has_rows("job", "id >= :low and id < :below", low=_first_id(day), below=_first_id(day + DAY))
    ]


def _first_id(at: int) -> bytes:
    return (at // MS).to_bytes(6) + bytes(10)


def _mismatch(table: str) -> StoreError:
    return StoreError(
        f"The copy of the table {table} differs from the source. The source is intact. Check whether the target has "
        "triggers of your own on Relet's tables."
    )


# ── The rows that are needed first ──


_PAGE_IDS = 2_000

_ROOTS = (
    *((table, "job_id", "true") for table in (*UNFINISHED, "unique_key", "control", "slot", "order_line", "outbox")),
    ("batch", "id", "ended_at is null"),
    ("step", "child_id", "state = 'open' and child_id is not null"),
    ("end_notice", "job_id", "due_at = 0"),
    ("crowd", "parent_id", "true"),
    ("share", "last_id", "true"),
    ("firing", "job_id", "job_id is not null and ended_at is null"),
    ("once", "job_id", "status is null"),
)
"""Where to find unfinished work, as (table, id column, SQL condition)."""

Reference = tuple[str, str, tuple[str, ...]]
"""A way to look up the data related to a job or batch: (table, indexed column to search, id columns to read).

For example, `("member", "job_id", ("batch_id",))` finds a job's batch.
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
        """Collect the ids of the unfinished work and of the data that it refers to."""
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
        """Yield the rows whose id, in the column at `position`, is not among the collected ones."""
        for row in rows:
            if not self._db.execute("select 1 from needed where id = ?", (row[position],)):
                yield row

    def close(self) -> None:
        self._db.close()
