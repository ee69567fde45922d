"""A server's timeline, which rises with each promotion, and what a promotion means for leases."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from functools import cache

import psycopg

from relet.store.engine.statements import folder, for_postgres, parse
from relet.store.postgres.connection import DeadlineConnection
from relet.store.postgres.failures import lost

UNKNOWN = 0
"""The timeline of a server that does not tell it, as some hosted variants of PostgreSQL do not."""

_CONTENDED = ("40", "55P03", "57014")


@cache
def statement(name: str, schema: str = "relet") -> bytes:
    """One of `failover.sql`, for a bare connection."""
    return for_postgres(parse(folder("sql").joinpath("postgres", "failover.sql").read_text())[name], schema).encode()


def timeline_of(connection: DeadlineConnection) -> int:
    """The timeline on which this server writes now. Raises psycopg.Error."""
    with _if_supported():
        return _number(connection, statement("timeline_now"))
    return UNKNOWN


def restart_leases(connection: DeadlineConnection, schema: str, timeline: int) -> None:
    """Once after each promotion, give every open session a whole lease by the new primary's clock. Raises psycopg.Error.

    Their deadlines are readings of another machine's clock. Without this, a clock that is ahead would take the jobs of
    live workers away, and one that is behind would leave those of dead ones waiting."""
    if timeline == UNKNOWN:
        return
    with _if_supported():
        if _number(connection, statement("timeline_known", schema)) != timeline:
            adopt = statement("timeline_adopt", schema).replace(b":n", b"%d" % timeline)
            connection.execute(b"set transaction isolation level read committed; " + adopt)


def _number(connection: DeadlineConnection, sql: bytes) -> int:
    return int(connection.execute(sql).fetchall()[0][0])


@contextmanager
def _if_supported() -> Generator[None]:
    """Skip the block where the function, the schema or the right to write is missing: such a connection ends no lease."""
    try:
        yield
    except psycopg.Error as error:
        if lost(error) or (error.sqlstate or "").startswith(_CONTENDED):
            raise
