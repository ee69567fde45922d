"""Lead the jobs that use an engine to the new primary after a failover. Outside of jobs, the engine is left alone.

The old primary may be silent, so that a ping or a new connection hangs. Or it may be read-only, so that its connections
look healthy and would stay in the pool for ever.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any

from sqlalchemy import Dialect, Engine
from sqlalchemy.engine import ExceptionContext
from sqlalchemy.pool import ConnectionPoolEntry

from relet.integrations import Integration
from relet.introspection.sqlalchemy import add_listener, expire_pool, wrap_dialect_method
from relet.job.error_matching import is_read_only
from relet.store.connections.current import RUNNING
from relet.store.external_tx.run_session import CONNECT_TIMEOUT_S, limited_wait

_TIMEOUT_ARGUMENTS = {"psycopg": "connect_timeout", "psycopg2": "connect_timeout", "asyncpg": "timeout"}
_LIMITED_WAITS = Integration(
    "limit how long a job waits for a silent database",
    requires="SQLAlchemy 2.0 or 2.1",
    uses=("sqlalchemy.engine.default:DefaultDialect.connect", "sqlalchemy.engine.default:DefaultDialect.do_ping"),
)
_BEGINNING: ContextVar[ExitStack | None] = ContextVar("relet_beginning", default=None)
"""Set while an atomic run begins its transaction."""


def follow_failovers(engine: Engine) -> None:
    """Prepare the engine of a `Database`. This may be repeated."""
    dialect = engine.dialect
    if dialect.name == "sqlite" or "relet_follows_failovers" in vars(dialect):
        return
    vars(dialect)["relet_follows_failovers"] = True
    add_listener(engine, "handle_error", _on_error)
    if (argument := _TIMEOUT_ARGUMENTS.get(dialect.driver)) and _LIMITED_WAITS.fits():
        wrap_dialect_method(engine, "connect", partial(_connect, argument))
        wrap_dialect_method(engine, "do_ping", partial(_ping, dialect))
        add_listener(engine.pool, "checkout", _on_checkout, insert=True)


@contextmanager
def limited_begin() -> Generator[None]:
    """Limit each wait for the server in a block that begins a run's transaction."""
    with ExitStack() as waits:
        token = _BEGINNING.set(waits)
        waits.callback(_BEGINNING.reset, token)
        yield


def _connect(argument: str, connect: Callable[..., Any], /, *args: Any, **params: Any) -> Any:
    # Only an atomic run is postponed at no cost. A plain task may rely on a long wait, as for a server that sleeps.
    if _BEGINNING.get() is not None and "PGCONNECT_TIMEOUT" not in os.environ:
        params.setdefault(argument, CONNECT_TIMEOUT_S)
    return connect(*args, **params)


def _ping(dialect: Dialect, ping: Callable[[Any], bool], connection: Any) -> bool:
    if _BEGINNING.get() is None and RUNNING.get(None) is None:
        return ping(connection)
    with limited_wait(dialect.get_driver_connection(connection)):
        return ping(connection)


def _on_checkout(_connection: object, entry: ConnectionPoolEntry, _proxy: object) -> None:
    """Cover the statements of the application's listeners of `checkout` and `begin`."""
    if (waits := _BEGINNING.get()) is not None:
        waits.enter_context(limited_wait(entry.driver_connection))


def _on_error(context: ExceptionContext) -> None:
    if RUNNING.get(None) is not None and context.connection is not None and is_read_only(context.original_exception):
        expire_pool(context.connection)
