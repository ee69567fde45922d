"""Keeps Alembic's autogenerate from dropping Relet's tables in a database that is shared with the application.

Alembic 1.18 and newer apply this filter by themselves. With an older one, write in `env.py`:

    context.configure(connection=connection, target_metadata=target_metadata, include_name=include_name)

With Flask-Migrate:

    Migrate(app, db, include_name=include_name)
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

from alembic import context
from sqlalchemy import Connection, MetaData, inspect, text

from relet.errors import UsageError
from relet.store.db.moved import MOVE_TABLE
from relet.store.db.statements import for_postgres, for_sqlite, load
from relet.store.db.tables import SQLITE_PREFIX, VERSION_TABLE, newest, table_names

__all__ = ["include_name"]

_statements = cache(load)

_OUTSIDE_ENV_PY = (NameError, AttributeError)
"""The errors that `alembic.context` raises when it is accessed while `env.py` is not running."""


def include_name(
    name: str | None, type_: str, parent_names: Mapping[Any, str | None], *, connection: Connection | None = None
) -> bool:
    """Return False for Relet's tables and True for everything else. Pass this function to Alembic as `include_name`.

    To combine it with a filter of your own, call it from that filter with the same three arguments.

    The function reads the database through the connection that `env.py` has given to Alembic. Outside of `env.py`, for
    example with `compare_metadata`, pass `functools.partial(include_name, connection=connection)`. Raises UsageError if
    there is no connection.
    """
    if type_ not in ("table", "schema") or name is None:
        return True
    connection = connection or _alembic_connection()
    if type_ == "schema":
        return not _is_forbidden_store(connection, name)
    if connection.dialect.name == "sqlite":
        return not _is_relet_table_on_sqlite(connection, name)
    if connection.dialect.name == "postgresql":
        return not _is_relet_table_on_postgres(connection, name, parent_names.get("schema_name"))
    return True


def _is_forbidden_store(connection: Connection, schema: str) -> bool:
    """Return whether this is a schema with Relet's tables that Alembic's database user may not access.

    Alembic must skip such a schema as a whole. It cannot just exclude every table, because SQLAlchemy treats an empty
    list of tables as "all tables", and would fail with a permission error.
    """
    if connection.dialect.name != "postgresql":
        return False
    query = text(_statements("postgres")["catalog_is_forbidden_store"])
    return bool(connection.execute(query, {"schema": schema}).scalar())


def _is_relet_table_on_sqlite(connection: Connection, name: str) -> bool:
    if not name.startswith(SQLITE_PREFIX):
        return False
    if name.removeprefix(SQLITE_PREFIX) in {*table_names("sqlite"), MOVE_TABLE}:
        return True
    if not inspect(connection).has_table(SQLITE_PREFIX + VERSION_TABLE):
        return False
    version_query = for_sqlite(_statements("sqlite")["health_schema"])
    return _is_newer_store(connection, "sqlite", version_query) and not _has_model(name)


def _is_relet_table_on_postgres(connection: Connection, name: str, schema: str | None) -> bool:
    """Return whether this PostgreSQL table is one of Relet's.

    Alembic passes no schema for a table on the search path, so this asks the server which schema the table is in.
    """
    statements = _statements("postgres")
    row = connection.execute(text(statements["catalog_locate_table"]), {"name": name, "schema": schema}).first()
    if row is None:
        return False
    store_schema, root_table, can_read_version = row
    if root_table in {*table_names("postgres"), MOVE_TABLE}:
        return True
    version_query = for_postgres(statements["health_schema"], store_schema)
    may_be_newer = not can_read_version or _is_newer_store(connection, "postgres", version_query)
    return may_be_newer and not _has_model(name)


def _is_newer_store(connection: Connection, engine: str, version_query: str) -> bool:
    """Return whether a newer version of Relet has migrated the database, and so may have added unknown tables."""
    version: int | None = connection.execute(text(version_query)).scalar()
    return (version or 0) > newest(engine)


def _has_model(name: str) -> bool:
    """Return whether the application's target metadata declares a table of this name."""
    try:
        target: MetaData | Sequence[MetaData] | None = context.get_context().opts.get("target_metadata")
    except _OUTSIDE_ENV_PY:
        return False
    metadatas = [target] if isinstance(target, MetaData) else target or []
    return any(table.name == name for metadata in metadatas for table in metadata.tables.values())


def _alembic_connection() -> Connection:
    try:
        return context.get_bind()
    except _OUTSIDE_ENV_PY:
        raise UsageError(
            "relet.contrib.alembic.include_name was called outside of Alembic's env.py, so it has no database connection. "
            "Nothing was changed. Pass functools.partial(include_name, connection=connection) to Alembic instead."
        ) from None
