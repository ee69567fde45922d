"""Find the engine that an application's sessions write to, and run Relet's statements on its connections."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing, suppress
from contextvars import Context
from typing import Any, TypeVar

from sqlalchemy import Connection, Engine, exc
from sqlalchemy.orm import Session

from relet.introspection.sqlalchemy import as_if_flushing, engine_isolation_level, flask_engine
from relet.store.external_tx.application import Sql, checked_vendor
from relet.store.external_tx.sqlalchemy_sessions import blocking, flask_session_class
from relet.store.external_tx.sqlalchemy_writes import own_statement

T = TypeVar("T")


def find_bind(sessions: Any) -> Engine | Connection | None:
    """Return the blocking engine of a sessionmaker, or the connection to which a test has bound it, or else None."""
    if (bind := sessions.kw.get("bind")) is not None:
        return blocking(bind)
    if issubclass(sessions.class_, flask_session_class() or ()):
        return flask_engine(sessions.kw["db"])
    # The answer must not depend on a request's variables, because the relay has to find the same database.
    with suppress(LookupError):
        return Context().run(bind_for_writes, blocking(sessions()))
    return None


def bind_for_writes(session: Session) -> Engine | Connection | None:
    """Return where a session writes by default, even if it reads from a replica."""
    with suppress(exc.UnboundExecutionError), as_if_flushing(session):
        return session.get_bind()
    return None


def is_autocommit(bind: Engine | Connection) -> bool:
    return bind.get_execution_options().get("isolation_level", engine_isolation_level(bind)) == "AUTOCOMMIT"


def address_of(bind: Any) -> tuple[object, ...]:
    """Return what two engines on one database have in common, even if one is async and has another driver."""
    url = bind.engine.url
    socket = url.query.get("host") or url.query.get("unix_socket")
    return url.get_backend_name().replace("mariadb", "mysql"), url.host or socket, url.port, url.database


async def in_greenlet(function: Callable[..., T], *args: Any) -> T:
    from sqlalchemy.util import greenlet_spawn  # A blocking application may lack the package greenlet.

    return await greenlet_spawn(function, *args)


def await_in_greenlet(work: Awaitable[T]) -> T:
    from sqlalchemy.util import await_only

    return await_only(work)


def sql_on(connection: Connection) -> Sql:
    def execute(statement: str, params: Mapping[str, object]) -> tuple[list[Any], int]:
        result = connection.execute(own_statement(statement), params)
        return (list(result) if result.returns_rows else []), result.rowcount

    return Sql(checked_vendor(connection.dialect.name), execute)


def has_driver_transaction(connection: Connection) -> bool:
    """Return whether a statement has begun a transaction on the PostgreSQL server. SQLAlchemy's `begin` sends none."""
    driver: Any = connection.connection.driver_connection
    if hasattr(driver, "is_in_transaction"):
        return driver.is_in_transaction()
    return bool(getattr(getattr(driver, "info", None), "transaction_status", 0))


def make_serializable(connection: Connection) -> None:
    """Raise the isolation level of the next transaction. The pool resets it when the connection returns."""
    if has_driver_transaction(connection):
        # A listener of `checkout` has begun it. The driver would refuse, or roll the listener's settings back.
        with closing(connection.connection.cursor()) as cursor:
            cursor.execute("set transaction isolation level serializable")
    elif connection.dialect.name != "sqlite":
        connection.execution_options(isolation_level="SERIALIZABLE")


def begin_on_sqlite(connection: Connection) -> None:
    """Begin the driver's transaction, which sqlite3 does only at a write. A savepoint outside it would commit."""
    driver: Any = connection.connection.driver_connection
    if connection.dialect.name == "sqlite" and not driver.in_transaction:
        connection.exec_driver_sql("begin immediate")
