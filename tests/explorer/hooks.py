"""Make each SQL statement of a process a step of its operation, and turn the timeouts off.

A connection belongs to the process that its `application_name` names. Other connections work as usual.
"""

import re
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from threading import current_thread
from typing import Any

import psycopg
import pytest
from psycopg.pq import TransactionStatus
from psycopg.waiting import Ready, Wait

from relet.store.external_tx.psycopg import PsycopgConnection
from relet.store.external_tx.sqlalchemy import SqlalchemyConnection
from relet.store.external_tx.transactions import Transactions
from relet.store.postgres.connection import DeadlineConnection
from relet.store.postgres.wire import Prepared, Wire
from tests.explorer.execution import Execution
from tests.explorer.process import Process

Method = Callable[..., Any]

_NO_TIMEOUTS = b"set lock_timeout = 0; set statement_timeout = 0; set idle_in_transaction_session_timeout = 0"
_TIMEOUT_VALUE = re.compile(rb"(_timeout(?: = '?|', '))\d+")
_WRITING_FUNCTION = re.compile(rb"enqueue_single|lock_unique_keys")
_LOCKS_OR_WRITES = re.compile(rb"insert|update|delete|share|" + _WRITING_FUNCTION.pattern)
_APPLICATION_TABLE = re.compile(r"\s*(\w+) .*?\b(jobs_outbox|jobs_receipt|ledger)\b")
_NOT_STEPS = (
    "commit_async",
    "catalog_objects",
    "health_schema",
    "enqueue_single_exists",
    "select",
    "savepoint",
    "release",
)
"""The statements that run only when a connection is new, or that no other connection can notice."""


class Hooks:
    """Wrappers for the methods that talk to the server. Each gets the original method as its first argument."""

    def __init__(self, processes: Sequence[Process]) -> None:
        self._processes = {process.name.encode(): process for process in processes}
        self._statement_names: dict[str, str] = {}

    def install(self, patch: pytest.MonkeyPatch) -> None:
        def wrap(owner: type, name: str, wrapper: Method) -> None:
            original = getattr(owner, name)
            patch.setattr(owner, name, lambda *args, **kwargs: wrapper(original, *args, **kwargs))

        wrap(psycopg.Connection, "wait", self._wait)
        wrap(DeadlineConnection, "wait", self._wait)
        wrap(Wire, "__init__", self._open_wire)
        wrap(Wire, "execute", self._execute)
        wrap(Wire, "defer", self._defer)
        wrap(Wire, "stream", self._stream)
        wrap(Wire, "execute_together", self._execute_together)
        wrap(Wire, "command", self._command)
        wrap(Transactions, "_prepared", self._remember_name)
        for adapter in (PsycopgConnection, SqlalchemyConnection):
            wrap(adapter, "execute", self._execute_for_caller)
            wrap(adapter, "execute_each", self._execute_for_caller)
        wrap(psycopg.Cursor, "execute", self._execute_on_cursor)
        for ending in ("commit", "rollback"):
            wrap(psycopg.Connection, ending, partial(self._end_transaction, ending))

    def _process_of(self, connection: psycopg.Connection) -> Process | None:
        name = b"" if connection.closed else connection.pgconn.parameter_status(b"application_name") or b""
        return self._processes.get(name.partition(b" ")[0])  # `ctx.transaction()` appends its run to the name.

    def _execution_of(self, connection: psycopg.Connection) -> Execution | None:
        process = self._process_of(connection)
        return process and process.execution

    def _step(self, connection: psycopg.Connection, name: str, *, has_inside: bool) -> AbstractContextManager[bool]:
        execution = self._execution_of(connection)
        if execution is None or name in _NOT_STEPS:
            return nullcontext(False)
        return execution.step(name, connection.pgconn, has_inside=has_inside)

    def _wait(self, original: Method, connection: psycopg.Connection, exchange: Any, *args: Any, **kwargs: Any) -> Any:
        """Drive one of psycopg's generators, which yield whenever they need the socket."""
        if (execution := self._execution_of(connection)) is None:
            return original(connection, exchange, *args, **kwargs)
        try:
            wanted = next(exchange)
            while True:
                if wanted == Wait.R:
                    execution.await_reply(connection.pgconn)
                wanted = exchange.send(Ready.R if wanted == Wait.R else Ready.W)
        except StopIteration as done:
            return done.value

    # ── Relet's own connections ──
    def _open_wire(self, original: Method, wire: Wire, connection: DeadlineConnection, **options: Any) -> None:
        original(wire, connection, **options)
        if self._process_of(connection):
            connection.pgconn.exec_(_NO_TIMEOUTS)

    def _execute(self, original: Method, wire: Wire, statement: Prepared, values: Any) -> Any:
        has_inside = bool(_LOCKS_OR_WRITES.search(statement.sql))
        with self._step(wire.connection, _name_of(statement), has_inside=has_inside) as pauses_inside:
            return original(wire, _with_pause_point(statement) if pauses_inside else _untimed(statement), values)

    def _defer(self, _original: Method, wire: Wire, statements: Any) -> None:
        """Make a deferred statement a step of its own, because other connections can act in the middle of a pipeline."""
        if len(statements) == 1:
            wire.execute(*statements[0])
        elif statements:
            wire.execute_together(statements, autocommit=False)

    def _stream(self, original: Method, wire: Wire, statement: Prepared, *args: Any) -> Any:
        with self._step(wire.connection, _name_of(statement), has_inside=True):
            return original(wire, statement, *args)

    def _execute_together(self, original: Method, wire: Wire, statements: Any, **options: Any) -> Any:
        statements = [(_untimed(statement), values) for statement, values in statements]
        with self._step(wire.connection, _name_of(statements[-1][0]), has_inside=True):
            return original(wire, statements, **options)

    def _command(self, original: Method, wire: Wire, sql: bytes) -> None:
        is_probe = sql.startswith(b"savepoint relet_probe")
        if execution := self._execution_of(wire.connection):
            execution.is_probing = is_probe
        if sql.endswith(b"; commit"):  # A bare "commit" ends a read.
            step = self._step(wire.connection, "commit", has_inside=True)
        elif sql.startswith(b"rollback"):
            step = self._step(wire.connection, "rollback", has_inside=False)
        else:
            step = nullcontext()
        with step:
            original(wire, sql if is_probe else _without_timeouts(sql))

    # ── the application's connections ──
    def _remember_name(self, original: Method, transactions: Transactions, step: Any) -> Any:
        sql, rows = original(transactions, step)
        self._statement_names[sql] = step.name
        return sql, rows

    def _execute_for_caller(self, original: Method, adapter: Any, sql: str, params: Any) -> Any:
        name = self._statement_names.get(sql) or sql.split(maxsplit=1)[0].lower()
        connection = adapter._connection
        if isinstance(adapter, SqlalchemyConnection):
            connection = connection.connection.driver_connection
        with self._step(connection, name, has_inside=bool(_LOCKS_OR_WRITES.search(sql.encode()))):
            return original(adapter, sql, params)

    def _execute_on_cursor(self, original: Method, cursor: psycopg.Cursor, sql: Any, *args: Any, **kwargs: Any) -> Any:
        execution = self._execution_of(cursor.connection)
        step = nullcontext()
        if execution and isinstance(sql, bytes):
            sql = _without_timeouts(sql)
        # Another thread only peeks into the outbox, and has a timeout.
        elif execution and execution.thread is current_thread() and (found := _APPLICATION_TABLE.match(str(sql))):
            step = self._step(cursor.connection, f"{found[1]}_{found[2]}", has_inside=False)
        with step:
            return original(cursor, sql, *args, **kwargs)

    def _end_transaction(self, ending: str, original: Method, connection: psycopg.Connection) -> None:
        is_open = connection.pgconn.transaction_status != TransactionStatus.IDLE
        with self._step(connection, ending, has_inside=ending == "commit") if is_open else nullcontext():
            original(connection)


def _name_of(statement: Prepared) -> str:
    """Return the statement's name. All variants of the statement that settles and claims are called "turn"."""
    return re.sub(r"^turn_(?!flagged).*", "turn", statement.name.decode().removeprefix("relet_"))


def _without_timeouts(sql: bytes) -> bytes:
    return _TIMEOUT_VALUE.sub(rb"\g<1>0", sql)


def _untimed(statement: Prepared) -> Prepared:
    return statement._replace(sql=_without_timeouts(statement.sql)) if b"_timeout" in statement.sql else statement


def _with_pause_point(statement: Prepared) -> Prepared:
    """Make a `select … for update`, which fires no trigger, pause between taking its snapshot and its locks."""
    if not statement.sql.startswith(b"select") or _WRITING_FUNCTION.search(statement.sql):
        return statement
    pause = b"select pause_point() where set_config('explorer.countdown', '1', false) = '1'"
    sql = b"select * from (%s) original where (%s)" % (statement.sql.rstrip(b"; \n"), pause)
    return statement._replace(name=b"paused_" + statement.name, sql=sql)
