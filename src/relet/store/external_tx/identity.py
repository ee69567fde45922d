"""Check whether the application's PostgreSQL connection uses the same database as Relet, even if their URLs differ."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import closing
from typing import Any, NamedTuple

from relet.errors import StoreUnavailable
from relet.introspection.asyncpg import connection_address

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
        """Return whether the application's connection leads to the store's database. Cache the answer for `endpoint`.

        See `is_store`. Raises StoreUnavailable.
        """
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
