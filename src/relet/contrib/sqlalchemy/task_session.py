"""Make a session of the application's own class write in an atomic task's transaction."""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator
from contextlib import closing, contextmanager, nullcontext
from functools import lru_cache, partial, partialmethod
from typing import Any

from sqlalchemy import Connection, event
from sqlalchemy.orm import SessionTransaction

from relet.contrib.sqlalchemy.begin_listeners import BeginListeners
from relet.contrib.sqlalchemy.engines import in_greenlet
from relet.errors import UsageError
from relet.introspection.sqlalchemy import as_if_flushing, as_subclass, replace_execution_options
from relet.store.external_tx.sqlalchemy_discarded_jobs import jobs_of
from relet.store.external_tx.sqlalchemy_sessions import blocking, is_autobegun, is_flask_session


@contextmanager
def task_session(sessions: Any, connection: Connection, *, is_async: bool, is_serializable: bool) -> Generator[Any]:
    """Open a session whose transactions are savepoints on this connection. An async one needs SQLAlchemy's greenlet."""
    session = sessions(
        bind=_async_proxy(connection) if is_async else connection, join_transaction_mode="create_savepoint"
    )
    inner = blocking(session)
    jobs_of(inner).is_atomic = True
    inner.relet_connection = connection
    inner.relet_begin_listeners = BeginListeners(inner)
    inner.relet_options = options = connection.get_execution_options()
    inner.relet_isolation = "SERIALIZABLE" if is_serializable else options.get("isolation_level")

    def end_options(_session: object, ended: SessionTransaction) -> None:
        if ended.parent is None:  # A plain session would continue on another connection.
            replace_execution_options(connection, options)

    event.listen(inner, "after_transaction_end", end_options)
    with (
        closing(inner),
        as_subclass(inner, _blocking_subclass),
        as_subclass(session, _async_subclass) if is_async else nullcontext(),
    ):
        yield session


@lru_cache(16)
def _blocking_subclass(base: Any) -> type:
    class TaskSession(base):
        def get_bind(self: Any, *args: Any, **kwargs: Any) -> Any:
            """Route statements to the task's connection. That includes reads, as a replica lacks the task's writes."""
            with as_if_flushing(self):
                return _choose_bind(self, partial(base.get_bind, self), *args, **kwargs)

        def begin(self: Any, nested: bool = False) -> Any:
            """Begin a transaction, even if an enqueue has begun one, or `close()` has left one open."""
            if not nested and is_autobegun(self):
                self.commit()
            return base.begin(self, nested)

        connection = partialmethod(_connection_with_options, base.connection)
        relet_connection_for_enqueue = base.connection

        def close(self: Any) -> None:
            _close(self, sys.exception())

        def relet_close(self: Any, _error: BaseException | None) -> None:
            """Keep what is pending, unless a failed flush has undone it. `TaskScopes` replaces this method."""
            if not self.is_active:
                self.reset()

        def __exit__(self: Any, kind: object, error: BaseException | None, traceback: object) -> Any:
            if is_failure(error):
                self.reset()
            return base.__exit__(self, kind, error, traceback)

    return TaskSession


@lru_cache(16)
def _async_subclass(base: Any) -> type:
    class AsyncTaskSession(base):
        async def close(self: Any) -> None:
            await in_greenlet(_close, self.sync_session, sys.exception())  # The greenlet cannot see the exception.

        async def __aexit__(self: Any, kind: object, error: BaseException | None, traceback: object) -> Any:
            if is_failure(error):
                await self.reset()
            return await base.__aexit__(self, kind, error, traceback)

    return AsyncTaskSession


def _connection_with_options(
    session: Any,
    usual: Callable[..., Connection],
    bind_arguments: Any = None,
    execution_options: Any = None,
    **more: Any,
) -> Connection:
    """Apply the options even if an enqueue has used the connection, where SQLAlchemy would ignore them."""
    session.relet_begin_listeners.before_statement()
    if not execution_options or session.get_bind(**bind_arguments or {}) is not session.relet_connection:
        return usual(session, bind_arguments, execution_options, **more)
    options = dict(execution_options)
    if options.pop("isolation_level", session.relet_isolation) != session.relet_isolation:
        raise UsageError(
            "An atomic task cannot change its isolation level, because its transaction has already begun. For the level "
            'SERIALIZABLE, give the task the option isolation="serializable".'
        )
    return usual(session, bind_arguments, **more).execution_options(**options)


def _close(session: Any, error: BaseException | None) -> None:
    """Close the session. Its rows are kept, but a schema map and a tenant end, as in a plain session."""
    session.relet_close(error)
    session.relet_begin_listeners.on_close()
    if session.relet_connection.get_execution_options() != session.relet_options:
        session.flush()
        replace_execution_options(session.relet_connection, session.relet_options)


def _choose_bind(session: Any, choose: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    connection: Connection = session.relet_connection
    engine = connection.engine
    if is_flask_session(session):
        try:
            default = choose()
        except RuntimeError:
            if args or kwargs:
                raise
            return connection  # Outside an application context, the task cannot query, but it may still enqueue.
        if default.engine.url == engine.url:  # The task may have created another application, with its own engine.
            engine = default
    chosen = choose(*args, **kwargs)
    return connection if chosen is engine else chosen


def is_failure(error: BaseException | None) -> bool:
    """Return whether a block has failed. A generator that is closed early, as by `next(get_session())`, has not."""
    return error is not None and not isinstance(error, GeneratorExit)


def _async_proxy(connection: Connection) -> Any:
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

    return AsyncConnection(AsyncEngine(connection.engine), connection)
