"""Give a standard library `sqlite3` connection the commonly used parts of apsw's interface.

On `sqlite://`, `ctx.transaction()` yields an apsw connection, unless the application has opened the file with
`sqlite3`. The same task code must work with both.
"""

from __future__ import annotations

import itertools
import re
import sqlite3
from collections.abc import Generator, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from types import TracebackType
from typing import Any, Literal, Self

import apsw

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
    """A `sqlite3` connection with apsw's most common methods. Other apsw attributes raise AttributeError."""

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
