"""Atomic tasks and an outbox for SQLAlchemy 2, blocking or async, on PostgreSQL, MySQL, MariaDB or SQLite.

add_tables(Base.metadata)           # beside your models, so that Alembic creates the tables
db = Database(app, Session)         # your sessionmaker or async_sessionmaker

@app.task(atomic=db)
def pay(order_id: int) -> None:
    db.session.add(Payment(order_id=order_id))
    ship.enqueue(order_id)          # commits with the payment
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Generator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload

from sqlalchemy import (
    BigInteger,
    Column,
    Connection,
    Engine,
    Index,
    Integer,
    MetaData,
    String,
    Table,
    Text,
    event,
    exc,
    text,
)
from sqlalchemy.dialects.mysql import LONGTEXT
from sqlalchemy.orm import Session, SessionTransaction, sessionmaker
from sqlalchemy.schema import BLANK_SCHEMA

from relet.app import App
from relet.app.binding import BoundTransaction
from relet.errors import DefinitionError, UsageError
from relet.introspection.sqlalchemy import binds_of, engine_isolation_level, pool_limit, with_own_pool
from relet.store.external_tx import outbox, receipts
from relet.store.external_tx.application import (
    NAME_CHARS,
    ApplicationDatabase,
    AtomicTransaction,
    Sql,
    atomic_transaction,
    checked_vendor,
    is_lasting_sqlite_error,
)
from relet.store.external_tx.connection import NO_TRANSACTION_ADVICE
from relet.store.external_tx.sqlalchemy_late_enqueues import note_enqueue, watch_late_enqueues
from relet.store.external_tx.transactions import await_despite_cancellation, kind_of

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker

__all__ = ["Database", "add_tables"]

T = TypeVar("T")
S = TypeVar("S")
BlockingS = TypeVar("BlockingS", bound=Session)
AsyncS = TypeVar("AsyncS", bound="AsyncSession")


def add_tables(metadata: MetaData) -> None:
    """Add the tables `jobs_receipt` and `jobs_outbox` to your metadata, so that your migrations create them.

    They belong in the database's default schema, whichever schema the metadata names.
    """
    if receipts.TABLE in metadata.tables:
        return
    long_text = Text().with_variant(LONGTEXT(), "mysql", "mariadb")
    Table(
        receipts.TABLE,
        metadata,
        Column("id", String(receipts.ID_CHARS), primary_key=True),
        Column("name", String(NAME_CHARS), nullable=False),
        Column("job_id", String(outbox.TOKEN_CHARS), nullable=False),
        Column("flow_round", Integer, nullable=False),
        Column("made_at", BigInteger, nullable=False),
        Column("result", long_text),
        Index("jobs_receipt_made_at", "made_at"),
        schema=BLANK_SCHEMA,
    )
    Table(
        outbox.TABLE,
        metadata,
        Column("id", BigInteger().with_variant(Integer, "sqlite"), primary_key=True),
        Column("name", String(NAME_CHARS), nullable=False),
        Column("token", String(outbox.TOKEN_CHARS), nullable=False),
        Column("version", Integer, nullable=False),
        Column("made_at", BigInteger, nullable=False),
        Column("body", long_text, nullable=False),
        schema=BLANK_SCHEMA,
    )


class Database(ApplicationDatabase, Generic[S]):
    """Your application's database. Pass it as the task option `atomic`.

    - `sessions`: a `sessionmaker` or an `async_sessionmaker` that is bound to one engine. It may be bound later.
    - `name`: needed only if several Relet stores share this database. Give each a different one.

    From now on, an enqueue with `tx=session` or `app.bind(session)` works on this database even if the jobs are stored
    elsewhere. Workers need the tables of `add_tables`.
    """

    migration_advice = "Call relet.contrib.sqlalchemy.add_tables(metadata) beside your models, and run your migrations."
    statement_error = exc.DBAPIError

    @overload
    def __init__(self: Database[AsyncS], app: App, sessions: async_sessionmaker[AsyncS], *, name: str = "") -> None: ...  # pyright: ignore[reportInvalidTypeVarUse]  the maker's type decides the session's
    @overload
    def __init__(self: Database[BlockingS], app: App, sessions: sessionmaker[BlockingS], *, name: str = "") -> None: ...  # pyright: ignore[reportInvalidTypeVarUse]  as above
    def __init__(self, app: App, sessions: Any, *, name: str = "") -> None:
        super().__init__(name)
        if not (hasattr(sessions, "kw") and hasattr(sessions, "class_")):
            raise DefinitionError(
                f"Database() takes a sessionmaker or an async_sessionmaker, but got a {type(sessions).__name__}. "
                "Write, for example, Database(app, sessionmaker(engine))."
            )
        self._sessions = sessions
        self.is_async = not issubclass(sessions.class_, Session)
        if sessions.kw.get("bind") or sessions.kw.get("binds"):
            self._checked_bind()
        watch_late_enqueues()
        app._add_database(self)

    @property
    def session(self) -> S:
        """The session of the running atomic task. Raises UsageError anywhere else.

        Its `commit()` and `rollback()` act on a savepoint. The real commit comes when the task has returned.
        """
        transaction = atomic_transaction()
        if transaction is None or transaction.database is not self:
            raise UsageError(
                "db.session exists only in a task with the option atomic=db, and not in threads that the task starts. "
                "Elsewhere, open a session of your own."
            )
        return transaction.session

    def begin(self, bound: object | None) -> AtomicTransaction:
        bind = self._checked_bind()
        with ExitStack() as cleanup:
            outer = None if bound is None else _blocking(bound)
            if outer is not None and _is_async(bound) is self.is_async and (joined := self._connection_of(outer)):
                if isinstance(outer, Session):
                    outer.flush()
                connection = joined
            else:
                connection = bind if isinstance(bind, Connection) else cleanup.enter_context(bind.connect())
            is_nested = connection.in_transaction()
            outermost = None if is_nested else cleanup.enter_context(closing(connection.begin()))
            _begin_on_sqlite(connection)
            transaction = outermost or cleanup.enter_context(closing(connection.begin_nested()))
            session = self._sessions(bind=self._proxy_of(connection), join_transaction_mode="create_savepoint")
            return _Transaction(self, connection, transaction, session, cleanup.pop_all())

    def sql_in(self, tx: object) -> Sql | None:
        connection = self._connection_of(_blocking(tx)) if kind_of(tx).startswith("sqlalchemy") else None
        if connection is None:
            return None
        if _is_autocommit(connection):
            raise UsageError(
                "The SQLAlchemy connection passed as tx is in AUTOCOMMIT mode, so a rollback would not remove the "
                f"job. Nothing was written. {NO_TRANSACTION_ADVICE}"
            )
        return _sql_on(connection)

    @contextmanager
    def connect(self) -> Generator[Sql]:
        with ExitStack() as cleanup:
            # An async driver needs a loop. The application's pool belongs to another one, and may be exhausted.
            runner = cleanup.enter_context(asyncio.Runner()) if self.is_async else None

            def call(function: Callable[..., T], *args: Any) -> T:
                return function(*args) if runner is None else runner.run(_in_greenlet(function, *args))

            engine = with_own_pool(self._checked_bind().engine)
            cleanup.callback(call, engine.dispose)
            connection = call(engine.execution_options(isolation_level="AUTOCOMMIT").connect)
            cleanup.callback(call, connection.close)
            sql = _sql_on(connection)

            def execute(statement: str, params: Mapping[str, object]) -> tuple[list[Any], int]:
                result = sql.execute(statement, params)
                if sql.vendor == "sqlite":  # With `autocommit=False`, sqlite3 ignores the isolation level.
                    connection.commit()
                return result

            yield Sql(sql.vendor, partial(call, execute))

    def is_outage(self, error: Exception) -> bool:
        if isinstance(error, exc.DBAPIError):
            cause = error.orig
            # SQLAlchemy has no finer classes for asyncpg. These states mean a lost connection, a conflict or overload.
            has_passing_state = str(getattr(cause, "sqlstate", "")).startswith(("08", "40", "53", "57"))
            is_operational = isinstance(error, exc.OperationalError | exc.InterfaceError)
            return (
                error.connection_invalidated
                or has_passing_state
                or (is_operational and not is_lasting_sqlite_error(cause))
            )
        # asyncpg's errors are not wrapped while it connects.
        return isinstance(error, exc.TimeoutError | OSError) or hasattr(error, "sqlstate")

    def pool_size(self) -> int | None:
        bind = self._sessions.kw.get("bind")
        return None if bind is None else pool_limit(_blocking(bind).engine)

    async def call_async(self, around: Callable[[Callable[[], Any]], T], call: Callable[[], Awaitable[Any]]) -> T:
        return await _in_greenlet(around, lambda: _await_in_greenlet(call()))

    def _checked_bind(self) -> Engine | Connection:
        """Return the blocking engine, or the connection to which a test has bound the sessions."""
        options: Mapping[str, Any] = self._sessions.kw
        if options.get("binds") or options.get("bind") is None:
            raise DefinitionError(
                "The sessionmaker of a Database must be bound to exactly one engine, because a transaction covers only "
                "one database. Create one with sessionmaker(engine), without `binds`."
            )
        bind: Engine | Connection = _blocking(options["bind"])
        checked_vendor(bind.dialect.name)
        if _is_autocommit(bind):
            raise DefinitionError(
                "The engine of a Database must not be in AUTOCOMMIT mode, in which it has no transactions. Pass "
                'sessionmaker(engine.execution_options(isolation_level="READ COMMITTED")).'
            )
        if not event.contains(bind.engine, "commit", self._refuse_other_commit):
            event.listen(bind.engine, "commit", self._refuse_other_commit)
        return bind

    def _refuse_other_commit(self, connection: Connection) -> None:
        transaction = atomic_transaction()
        if isinstance(transaction, _Transaction) and transaction.database is self and not transaction.is_committing:
            connection.connection.rollback()  # Otherwise the connection would return to the pool with its writes.
            raise UsageError(
                "An atomic task has committed another session or connection of its engine, which was rolled back "
                "instead, because a retry would repeat its writes. Use db.session, or read without a commit. For writes "
                "that must outlast a failure, use a second engine."
            )

    def _connection_of(self, tx: Any) -> Connection | None:
        """Return the connection with which a blocking session or connection reaches this database, or None."""
        bind = self._sessions.kw.get("bind")
        if bind is None or not isinstance(tx, Connection | Session):
            return None
        address = _address_of(bind)
        if isinstance(tx, Connection):
            return tx if _address_of(tx) == address else None
        binds = binds_of(tx)
        with suppress(exc.UnboundExecutionError):
            binds.insert(0, tx.get_bind())
        found = next((each for each in binds if _address_of(each) == address), None)
        if found is None:
            return None
        if atomic_transaction() is None:
            note_enqueue(tx)
        return tx.connection(bind_arguments={"bind": found})

    def _proxy_of(self, connection: Connection) -> Any:
        if not self.is_async:
            return connection
        from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine

        return AsyncConnection(AsyncEngine(connection.engine), connection)


class _Transaction(AtomicTransaction):
    """The transaction of an atomic task. With an async driver, its methods run in SQLAlchemy's greenlet."""

    is_committing = False

    def __init__(
        self, database: Database[Any], connection: Connection, transaction: Any, session: Any, cleanup: ExitStack
    ) -> None:
        super().__init__(database, _sql_on(connection))
        self.connection = connection
        self.session = session
        self.is_nested = transaction is not connection.get_transaction()
        self._transaction = transaction
        self._blocking_session: Any = _blocking(session)
        self._cleanup = cleanup
        cleanup.callback(self._blocking_session.close)
        # Closing would roll back what the task has written since its last `commit()`, such as an enqueue.
        self._blocking_session.close = lambda: None
        self.binding = BoundTransaction(session)
        event.listen(self._blocking_session, "before_commit", self._bind_connection)
        event.listen(self._blocking_session, "after_transaction_end", self._bind_session)

    def _bind_connection(self, _session: Session) -> None:
        """Let a listener of `after_commit` enqueue, although the session then takes no statements."""
        self.binding.tx = self.connection

    def _bind_session(self, _session: Session, ended: SessionTransaction) -> None:
        if ended.nested or ended.parent is None:
            self.binding.tx = self.session

    def flush(self) -> None:
        self._blocking_session.commit()

    def commit(self, confirm: Callable[[], None]) -> None:
        def commit() -> None:
            self.is_committing = True
            self._transaction.commit()
            self.is_committed = True
            confirm()

        if self.database.is_async:
            _await_in_greenlet(await_despite_cancellation(_in_greenlet(commit)))
        else:
            commit()

    def close(self) -> None:
        del self._blocking_session.close
        with suppress(exc.SQLAlchemyError):  # The database rolls back a lost connection by itself.
            self._cleanup.close()


async def _in_greenlet(function: Callable[..., T], *args: Any) -> T:
    from sqlalchemy.util import greenlet_spawn  # A blocking application may lack the package greenlet.

    return await greenlet_spawn(function, *args)


def _await_in_greenlet(work: Awaitable[T]) -> T:
    from sqlalchemy.util import await_only

    return await_only(work)


def _sql_on(connection: Connection) -> Sql:
    def execute(statement: str, params: Mapping[str, object]) -> tuple[list[Any], int]:
        result = connection.execute(text(statement), params)
        return (list(result) if result.returns_rows else []), result.rowcount

    return Sql(checked_vendor(connection.dialect.name), execute)


def _begin_on_sqlite(connection: Connection) -> None:
    """Begin the driver's transaction, which sqlite3 does only at a write. A savepoint outside it would commit."""
    driver: Any = connection.connection.driver_connection
    if connection.dialect.name == "sqlite" and not driver.in_transaction:
        connection.exec_driver_sql("begin immediate")


def _is_async(tx: object) -> bool:
    return kind_of(tx) in ("sqlalchemy async", "sqlalchemy scoped")


def _blocking(source: Any) -> Any:
    """Return the blocking session, connection or engine behind one that may be scoped or async."""
    if hasattr(source, "session_factory"):
        source = source()
    proxied = (getattr(source, name, None) for name in ("sync_session", "sync_connection", "sync_engine"))
    return next(filter(None, proxied), source)


def _is_autocommit(bind: Engine | Connection) -> bool:
    return bind.get_execution_options().get("isolation_level", engine_isolation_level(bind)) == "AUTOCOMMIT"


def _address_of(bind: Any) -> tuple[object, ...]:
    """Return what two engines on one database have in common, even if one is async and has another driver."""
    url = bind.engine.url
    socket = url.query.get("host") or url.query.get("unix_socket")
    return url.get_backend_name().replace("mariadb", "mysql"), url.host or socket, url.port, url.database
