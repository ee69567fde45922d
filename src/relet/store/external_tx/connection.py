"""The interface that Relet needs from a caller's own database connection. Each driver or ORM has an adapter.

`DatabaseIdentity` checks whether a caller's PostgreSQL connection uses Relet's database, even if their URLs differ.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from typing import Any, Literal, NamedTuple, Protocol

from relet.errors import StoreUnavailable
from relet.introspection.asyncpg import connection_address
from relet.store.db.db_connection import Params

Engine = Literal["sqlite", "postgres"]

NO_TRANSACTION_ADVICE = "Begin a transaction, or omit tx to commit the job on its own."
OUTBOX_ADVICE = (
    "With Django or SQLAlchemy, an outbox lets jobs and events, but not schedules, join a transaction of any database. "
    "See the guide on transactions."
)

SAVEPOINT = "savepoint relet_enqueue"
ROLL_BACK = "rollback to savepoint relet_enqueue"
RELEASE = "release savepoint relet_enqueue"


# ── Adapters ──


class AfterCommit(Protocol):
    """Runs a statement on the caller's connection after its transaction has committed, and ignores any failure."""

    def __call__(self, sql: str, params: Params, /) -> None: ...


class ConnectionAdapter(Protocol):
    """An adapter for the caller's database connection. The driver's or ORM's errors pass through unchanged."""

    @property
    def engine(self) -> Engine: ...

    @property
    def endpoint(self) -> Endpoint:
        """The address of a connection to PostgreSQL."""
        ...

    def require_transaction(self) -> None:
        """Raise UsageError unless writes will be part of the caller's transaction.

        If a blocking driver or ORM would begin a transaction implicitly, begin it now.
        """
        ...


class ExternalConnection(ConnectionAdapter, Protocol):
    """An adapter for the caller's blocking database connection."""

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is already open."""
        ...

    @property
    def after_commit(self) -> AfterCommit | None:
        """A function that schedules a statement for after the caller's commit, or None if the library has no hook."""
        ...

    def execute(self, sql: str, params: Params) -> Iterable[Iterable[Any]]:
        """Run one statement with `:name` parameters, and return its rows, if any."""
        ...

    def execute_each(self, sql: str, rows: Sequence[Params]) -> None:
        """Run one statement for each row of parameters."""
        ...


class AsyncExternalConnection(ConnectionAdapter, Protocol):
    """An adapter for the caller's async database connection."""

    async def execute(self, sql: str, params: Params) -> Iterable[Iterable[Any]]:
        """Run one statement with `:name` parameters, and return its rows, if any."""
        ...

    async def execute_each(self, sql: str, rows: Sequence[Params]) -> None:
        """Run one statement for each row of parameters."""
        ...


# ── The identity of a database ──


IDENTITY_SQL = """
select cast(extract(epoch from pg_postmaster_start_time()) as text) || '/' || cast(oid as text)
from pg_catalog.pg_database where datname = current_database()
"""
"""A query whose result identifies one database on one running server. The query needs no privilege.

It uses the server's start time. An id stored in a table, or the server's system identifier, would be the same in a
restored backup or a branch of the database.
"""


class Endpoint(NamedTuple):
    """The connection settings that determine which PostgreSQL database a connection reaches.

    The user and the options are included because some connection poolers route by them.
    """

    host: str
    port: str
    database: str
    user: str
    options: str = ""


class DatabaseIdentity:
    """Checks whether the user's own connection leads to Relet's database, and caches the answer for each address."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._verdicts: dict[Endpoint, bool] = {}

    def verdict(self, endpoint: Endpoint) -> bool | None:
        """Return whether this address leads to Relet's database, or None if that is not known yet (see `compare`)."""
        if endpoint not in self._verdicts and endpoint in self._own_endpoints():
            self._verdicts[endpoint] = True
        return self._verdicts.get(endpoint)

    def compare(self, endpoint: Endpoint, rows: Iterable[Iterable[Any]]) -> bool:
        """Like `is_store`, but also cache the answer for `endpoint`."""
        is_same = self._verdicts[endpoint] = self.is_store(rows)
        return is_same

    def is_store(self, rows: Iterable[Iterable[Any]]) -> bool:
        """Return whether the application's connection leads to the store's database.

        `rows` is what the query `IDENTITY_SQL` returned on the application's connection. This method runs the same
        query on a new connection to the store, and compares the results. It cannot reuse an earlier result, because a
        server restart changes the result. Raises StoreUnavailable.
        """
        import psycopg

        from relet.store.postgres.address import Address

        address = Address.parse(self._url)
        try:
            own = read_identity(address.current_conninfo())
        except psycopg.Error as error:
            raise StoreUnavailable(
                f"The store {address.shown} cannot be reached, so Relet cannot check that your transaction belongs to "
                "its database. Nothing was written. Check the store's URL, and try again."
            ) from error
        return [tuple(row) for row in rows] == own

    def _own_endpoints(self) -> list[Endpoint]:
        from psycopg.conninfo import conninfo_to_dict

        from relet.store.postgres.address import Address

        return [endpoint_of(conninfo_to_dict(server.conninfo)) for server in Address.parse(self._url).servers()]


def read_identity(conninfo: str) -> list[tuple[Any, ...]]:
    """Run `IDENTITY_SQL` on a new connection, and return its rows. Raises psycopg.Error."""
    from relet.store.postgres.connection import DeadlineConnection

    with closing(DeadlineConnection.connect(conninfo, autocommit=True, prepare_threshold=None)) as connection:
        return connection.execute(IDENTITY_SQL).fetchall()


def endpoint_of(keywords: Mapping[str, object]) -> Endpoint:
    """Build the `Endpoint` (the address of a database) from libpq connection parameters."""
    host, port, database, user, options = (
        str(keywords.get(name) or "") for name in ("host", "port", "dbname", "user", "options")
    )
    return Endpoint(host, port or "5432", database, user, options)


def driver_endpoint(connection: Any) -> Endpoint:
    """Return the endpoint of an open psycopg, psycopg2 or asyncpg connection, without any I/O."""
    if (info := getattr(connection, "info", None)) is not None:
        return Endpoint(info.host, str(info.port), info.dbname, info.user, info.options or "")
    return Endpoint(*connection_address(connection))
