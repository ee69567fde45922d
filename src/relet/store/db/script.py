"""Write database logic as generators, called SQL scripts, so that it works on any connection.

A script yields the name and parameters of each SQL statement, and receives the result rows through `send`. It does no
I/O itself. The same code can therefore run on the store's connection or on the application's own.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

from relet.store.db.db_connection import Row, Tx


class SqlStep(NamedTuple):
    """A named SQL statement that a generator yields for its caller to run.

    The statement runs once for each set of parameters in `rows`, or not at all if `rows` is empty. With `fetch`, the
    caller sends all result rows back to the generator.
    """

    name: str
    rows: Sequence[Mapping[str, Any]]
    fetch: bool = False


T = TypeVar("T")
SqlScript = Generator[SqlStep, list[Row], T]


def run_script(tx: Tx, script: SqlScript[T]) -> T:
    """Execute each SQL statement that the generator yields in this transaction, and return the generator's result."""
    try:
        step = next(script)
        while True:
            step = script.send(_execute_statement(tx, step) if step.rows else [])
    except StopIteration as done:
        result: T = done.value
        return result


def _execute_statement(tx: Tx, step: SqlStep) -> list[Row]:
    if step.fetch:
        return tx.each(step.name, step.rows)
    tx.many(step.name, step.rows)
    return []
