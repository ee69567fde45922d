"""A common interface for the two SQLite libraries, apsw and sqlite3. `library.py` decides which one opens a file."""

from __future__ import annotations

import itertools
import re
import sqlite3
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache, partial
from types import TracebackType
from typing import Any, Literal, Self

import apsw

from relet.errors import Contended, OutcomeUnknown, SchemaMismatch, StoreError, StoreFull, StoreUnavailable, Unstorable
from relet.runtime.forksafe import cached_property
from relet.store.connections.proxies import without_proxies
from relet.store.db.db_connection import Row
from relet.store.db.tables import missing_table_error

# ── apsw's interface for `sqlite3` ──


Values = Any
"""Parameter values: a sequence for positional parameters, or a mapping for named ones."""


@cache
def _combined_error_class(kind: type[sqlite3.Error], code: int) -> type[sqlite3.Error]:
    """Return an exception class that inherits from the matching error classes of both apsw and `sqlite3`.

    For example, both `except apsw.ConstraintError` and `except sqlite3.IntegrityError` catch a constraint violation.
    """
    apsw_class = type(apsw.exception_for(code)) if code else apsw.SQLError
    return type(apsw_class.__name__, (apsw_class, kind), {"__module__": "apsw"})


@contextmanager
def _raising_combined_errors() -> Generator[None]:
    try:
        yield
    except sqlite3.Error as error:
        extended = getattr(error, "sqlite_errorcode", 0)
        combined = _combined_error_class(type(error), extended & 0xFF)(*error.args)
        vars(combined).update(vars(error) | {"result": extended & 0xFF, "extendedresult": extended})
        raise combined from error


class Cursor(sqlite3.Cursor):
    """A `sqlite3` cursor whose `execute` accepts several statements, like apsw's."""

    def execute(self, sql: str, values: Values = (), /) -> Self:
        with _raising_combined_errors():
            for statement, statement_values in _split_statements(sql, values):
                super().execute(statement, statement_values)
        return self

    def executemany(self, sql: str, rows: Iterable[Values], /) -> Self:
        with _raising_combined_errors():
            super().executemany(sql, rows)
        return self

    @property
    def get(self) -> Any:
        """The result in its simplest form, as in apsw: a list of rows, a single row, or None if there is no row.

        A row with one column becomes a bare value.
        """
        rows = [row[0] if len(row) == 1 else row for row in self]
        return rows if len(rows) > 1 else next(iter(rows), None)


class Connection(sqlite3.Connection):
    """A `sqlite3` connection with apsw's most common methods. Other apsw attributes raise AttributeError.

    On `sqlite://`, `ctx.transaction()` yields an apsw connection, unless the application has opened the file with
    `sqlite3`. The same task code must work with both.
    """

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._savepoint_numbers = itertools.count(1)
        self._open_savepoints: list[str] = []

    def cursor(self, factory: Any = Cursor) -> Any:
        """Return a cursor that behaves like apsw's."""
        return super().cursor(factory)

    def execute(self, sql: str, values: Values = (), /) -> Any:
        """Run one or more statements."""
        return self.cursor().execute(sql, values)

    def executemany(self, sql: str, rows: Iterable[Values], /) -> Any:
        """Run a statement for each row of values."""
        return self.cursor().executemany(sql, rows)

    def changes(self) -> int:
        """Return the number of rows that the last statement changed."""
        return self.execute("select changes()").get

    def last_insert_rowid(self) -> int:
        """Return the rowid of the most recently inserted row."""
        return self.execute("select last_insert_rowid()").get

    def pragma(self, name: str, value: Any = None) -> Any:
        """Run a pragma and return its result."""
        return self.execute(f"pragma {name}" if value is None else f"pragma {name} = {value}").get

    def __enter__(self) -> Self:
        """Open a savepoint. Plain `sqlite3` would commit the whole transaction at the end of the block."""
        self._open_savepoints.append(f"relet_{next(self._savepoint_numbers)}")
        self.execute(f"savepoint {self._open_savepoints[-1]}")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> Literal[False]:
        name = self._open_savepoints.pop()
        if kind is not None:
            self.execute(f"rollback to {name}")
        self.execute(f"release {name}")
        return False


_QUOTED = re.compile(r"""'(?:[^']|'')*'|"[^"]*"|--[^\n]*|/\*.*?\*/""", re.DOTALL)


def _split_statements(sql: str, values: Values) -> Iterator[tuple[str, Values]]:
    """Split `sql` into statements, and yield each with the values for its placeholders.

    As in apsw, each statement takes as many of the next positional values as it has `?` placeholders.
    """
    if ";" not in sql.rstrip(" \n;"):
        yield sql, values
        return
    text = ""
    used = 0
    for piece in re.split("(?<=;)", sql):
        text += piece
        if not text.strip() or (piece.endswith(";") and not sqlite3.complete_statement(text)):
            continue
        if isinstance(values, Mapping):
            yield text, values
        else:
            count = _QUOTED.sub("", text).count("?")
            yield text, values[used : used + count]
            used += count
        text = ""


# ── Drivers ──


def has_wal_reset_bug(library: tuple[int, ...]) -> bool:
    """Return whether this SQLite version has the "WAL-reset bug".

    With that bug, connections that write and checkpoint at the same moment can very rarely corrupt the file. It is
    fixed in 3.51.3, 3.50.7 and 3.44.6 (sqlite.org/wal.html#walresetbug).
    """
    return (3, 7) <= library < (3, 51, 3) and not ((3, 44, 6) <= library < (3, 45) or (3, 50, 7) <= library < (3, 51))


PROGRESS_STEPS = 10_000
"""The number of SQLite virtual machine steps (under a millisecond) between checks of a running query's deadline."""


class Driver(ABC):
    """One open connection in autocommit mode."""

    raw: Any
    """The underlying apsw or sqlite3 connection."""
    library: tuple[int, ...]
    """The version of the SQLite library that the connection uses."""
    changes: Callable[[], int]
    """Returns the number of rows that the last statement changed."""
    _cursor: Any

    def execute(self, sql: str, values: Sequence[Any] = ()) -> list[Row]:
        """Run one statement and return all its rows."""
        return self._cursor.execute(sql, values).fetchall()

    def execute_without_waiting(self, sql: str) -> None:
        """Run one statement, and fail at once if another connection holds the lock."""
        timeout_ms = self.execute("pragma busy_timeout")[0][0]
        self.execute("pragma busy_timeout = 0")
        try:
            self.execute(sql)
        finally:
            self.execute(f"pragma busy_timeout = {timeout_ms}")

    def execute_each(self, sql: str, rows: Sequence[Sequence[Any]]) -> list[int]:
        """Run one statement once per row of values, and return the number of rows that each run changed."""
        execute = self._cursor.execute
        changes = self.changes
        counts: list[int] = []
        for values in rows:
            execute(sql, values)
            counts.append(changes())
        return counts

    @abstractmethod
    def query_each(self, sql: str, rows: Sequence[Sequence[Any]]) -> list[Row]:
        """Run one query once per row of values, and return all result rows in order."""

    def interrupt_when(self, should_interrupt: Callable[[], bool] | None) -> None:
        """Poll `should_interrupt` during statements, and interrupt one when it returns True. None turns this off."""
        self.raw.set_progress_handler(should_interrupt, PROGRESS_STEPS)

    def define_function(self, name: str, function: Callable[[Any], int]) -> None:
        """Make a function with one argument available to this connection's statements."""
        if isinstance(self.raw, sqlite3.Connection):
            self.raw.create_function(name, 1, function)
        else:
            self.raw.create_scalar_function(name, function, 1)

    def in_transaction(self) -> bool:
        return self.raw.in_transaction

    def close(self) -> None:
        """Close the connection. Calling this again is harmless."""
        self.raw.close()

    @abstractmethod
    def abandon(self) -> None:
        """Close a connection that this process inherited through a fork, without writing to the file.

        Leaving it open could lose data:

        1. SQLite would believe that this process holds the parent's file locks, and take none for new connections.
        2. Another process would see no locks, and conclude that it is the file's last user.
        3. On closing, it would delete the write-ahead log, which holds this process's commits.
        """


class ApswDriver(Driver):
    """The driver for apsw, which bundles a recent SQLite regardless of the system's version."""

    library: tuple[int, ...] = tuple(int(part) for part in apsw.sqlite_lib_version().split(".")[:3])

    def __init__(self, target: str) -> None:
        flags = apsw.SQLITE_OPEN_READWRITE | apsw.SQLITE_OPEN_CREATE | apsw.SQLITE_OPEN_URI
        self.raw = apsw.Connection(target, flags=flags, statementcachesize=200)
        # Keep SQLite from recompiling a statement whenever its parameter values change.
        self.raw.config(apsw.SQLITE_DBCONFIG_ENABLE_QPSG, 1)
        self._cursor = self.raw.cursor()
        self.changes = self.raw.changes

    @cached_property
    def _busy_timeout_ms(self) -> int:
        return self.execute("pragma busy_timeout")[0][0]

    def execute_without_waiting(self, sql: str) -> None:
        # Use apsw's method instead of `pragma busy_timeout`, which SQLite would have to recompile for every write.
        timeout_ms = self._busy_timeout_ms
        self.raw.set_busy_timeout(0)
        try:
            self.execute(sql)
        finally:
            self.raw.set_busy_timeout(timeout_ms)

    def query_each(self, sql: str, rows: Sequence[Sequence[Any]]) -> list[Row]:
        return self._cursor.executemany(sql, rows).fetchall()

    def abandon(self) -> None:
        self.raw.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        self.raw.close()


class _NumberedParamsCursor(sqlite3.Cursor):
    """A cursor that binds `?1` parameters by name, because Python 3.12.0 to 3.12.3 warn about binding by position."""

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        return super().execute(sql, _named(parameters) if "?1" in sql else parameters)

    def executemany(self, sql: str, rows: Any, /) -> Self:
        return super().executemany(sql, map(_named, rows) if "?1" in sql else rows)


def _named(values: Sequence[Any]) -> dict[str, Any]:
    return {str(number): value for number, value in enumerate(values, 1)}


def _changes(cursor: sqlite3.Cursor) -> int:
    # sqlite3 reports -1 rows for a write that starts with a WITH clause, so `changes()` is the fallback.
    count = cursor.rowcount
    return count if count >= 0 else cursor.execute("select changes()").fetchall()[0][0]


_CURSOR = _NumberedParamsCursor if (3, 12) <= sys.version_info < (3, 12, 4) else sqlite3.Cursor


class StdlibDriver(Driver):
    """The driver for the standard library's sqlite3, used when the application opens the same file with sqlite3."""

    library: tuple[int, ...] = sqlite3.sqlite_version_info
    connection: type[sqlite3.Connection] = sqlite3.Connection

    def __init__(self, target: str) -> None:
        opened = sqlite3.connect(
            target,
            isolation_level=None,
            check_same_thread=False,
            timeout=0.0,
            uri=target.startswith("file:"),
            factory=self.connection,
        )
        # A tracing library may have patched `sqlite3.connect` to return a proxy, so unwrap the real connection.
        self.raw: sqlite3.Connection = without_proxies(opened)
        if sys.version_info >= (3, 12):
            # Keep SQLite from recompiling a statement whenever its parameter values change.
            self.raw.setconfig(sqlite3.SQLITE_DBCONFIG_ENABLE_QPSG, True)
        self._cursor = _CURSOR(self.raw)
        self.changes = partial(_changes, self._cursor)

    def query_each(self, sql: str, rows: Sequence[Sequence[Any]]) -> list[Row]:
        return [row for values in rows for row in self._cursor.execute(sql, values)]

    def abandon(self) -> None:
        if sys.version_info >= (3, 12):
            self.raw.setconfig(sqlite3.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, True)
        self.raw.close()


class SharedDriver(StdlibDriver):
    """A sqlite3 driver that imitates apsw, for a `sqlite:` store whose file the application also opens with sqlite3."""

    connection = Connection


# ── Errors ──

ERRORS = (apsw.Error, sqlite3.Error)
"""The base exception classes of the two SQLite libraries, apsw and sqlite3."""

_ERRORS_BY_CODE: dict[int, type[StoreError]] = {
    5: Contended,  # SQLITE_BUSY
    6: Contended,  # SQLITE_LOCKED
    9: Contended,  # SQLITE_INTERRUPT: a read has passed its deadline.
    13: StoreFull,  # SQLITE_FULL
    8: StoreUnavailable,  # SQLITE_READONLY
    10: StoreUnavailable,  # SQLITE_IOERR
    14: StoreUnavailable,  # SQLITE_CANTOPEN
    18: Unstorable,  # SQLITE_TOOBIG
    20: Unstorable,  # SQLITE_MISMATCH
}
_DISK_FULL_CODES = (778, 4874)
"""SQLite's extended error codes that are treated as a full disk: a failed write, and a failure to grow the WAL index.

SQLite does not always report SQLITE_FULL for a full disk, and never does for a quota or a file size limit.
"""
_ERRORS_BY_MESSAGE: dict[str, type[StoreError]] = {
    "malformed JSON": Unstorable,
    "no such table": SchemaMismatch,
    "no such column": SchemaMismatch,
}
"""Error classes by message text, for errors that have only SQLite's generic code."""
_ADVICE: dict[type[StoreError], str] = {
    Contended: "Another connection is writing, or the call timed out. Nothing was written; repeat the call.",
    StoreFull: "Nothing was written, and existing data is intact. Free disk space and repeat the call. A quota, a "
    "file size limit or a failing disk causes the same error.",
    StoreUnavailable: "Nothing was written. Check the path, its permissions and its disk (relet doctor).",
    SchemaMismatch: "Nothing was written. Another program has changed Relet's tables, or this is the wrong file.",
    OutcomeUnknown: "The write may or may not have happened. Repeating the same call is safe.",
}


def is_busy(error: Exception) -> bool:
    """Return whether the error means that another connection holds the lock."""
    return _code(error) in (5, 6)


def is_constraint_violation(error: Exception) -> bool:
    return _code(error) == 19


def _code(error: Exception) -> int:
    """Return SQLite's primary result code for the error."""
    return _extended_code(error) & 0xFF


def _extended_code(error: Exception) -> int:
    code: int = getattr(error, "extendedresult", None) or getattr(error, "sqlite_errorcode", None) or 1
    return code


def _error_class(error: Exception) -> type[StoreError]:
    if _extended_code(error) in _DISK_FULL_CODES:
        return StoreFull
    by_message = next((kind for text, kind in _ERRORS_BY_MESSAGE.items() if text in str(error)), StoreError)
    return _ERRORS_BY_CODE.get(_code(error), by_message)


def translate(error: Exception, url: str, *, committing: bool) -> StoreError:
    """Convert a driver error into a StoreError whose message explains the effect on the data and what to do."""
    kind = _error_class(error)
    if kind is SchemaMismatch and (missing := missing_table_error("sqlite", url, error)):
        return missing
    if committing and kind is StoreUnavailable:
        kind = OutcomeUnknown
    advice = _ADVICE.get(kind, "Nothing was written. The error text comes from SQLite.")
    return kind(f"SQLite store {url}: {error}. {advice}")
