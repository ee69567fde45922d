"""Relet's Django system checks. None of them connects to a database."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from django.core import checks
from django.db import connections

from relet.contrib.django import configuration
from relet.errors import SettingsError
from relet.store.sqlite.driver import has_wal_reset_bug

DEFAULT_POOL_SIZE = 4
"""The default `min_size` of psycopg's pool, which is also its `max_size` unless that is given."""

_SEPARATE_FILE_HINT = (
    'RELET = {"url": "sqlite:///jobs.db"} stores jobs in a separate file, outside of your transactions.'
)


def check_store(**_kwargs: Any) -> list[checks.CheckMessage]:
    """Check Relet's settings and the database that they name."""
    try:
        _, alias = configuration.load()
    except SettingsError as error:
        return [checks.Error(str(error), f"For example, {_SEPARATE_FILE_HINT}", id="relet.E001")]
    if alias is None:
        return []
    connection = connections[alias]
    return [*(_check_sqlite if connection.vendor == "sqlite" else _check_postgres)(connection)]


def _check_postgres(connection: Any) -> Iterator[checks.CheckMessage]:
    if connection.Database.__name__ != "psycopg":
        yield checks.Warning(
            f"Database {connection.alias!r} uses psycopg2, with which Relet cannot enqueue.",
            "Run pip install 'relet[postgres]' to install psycopg 3, which Django then prefers.",
            id="relet.W001",
        )


def _check_sqlite(connection: Any) -> Iterator[checks.CheckMessage]:
    if connection.is_in_memory_db():
        return
    if has_wal_reset_bug(connection.Database.sqlite_version_info):
        yield checks.Warning(
            f"SQLite {connection.Database.sqlite_version} can, very rarely, corrupt a file that several processes write.",
            f"In production use PostgreSQL, or a Python with SQLite 3.51.3 or newer. Or: {_SEPARATE_FILE_HINT}",
            id="relet.W002",
        )
    if str(connection.settings_dict["OPTIONS"].get("transaction_mode")).upper() not in ("IMMEDIATE", "EXCLUSIVE"):
        yield checks.Warning(
            'While a worker runs, an atomic() block that reads before it writes can fail with "database is locked".',
            f'Add "OPTIONS": {{"transaction_mode": "IMMEDIATE"}} to DATABASES[{connection.alias!r}].',
            id="relet.W003",
        )


def check_pools(slots: int) -> Iterator[checks.CheckMessage]:
    """Warn about each Django connection pool that is too small for a worker that runs `slots` jobs at once."""
    for alias, database in connections.settings.items():
        pool: Any = database.get("OPTIONS", {}).get("pool")
        if not pool or "postg" not in database["ENGINE"]:
            continue
        options: dict[str, Any] = {} if pool is True else pool
        size = options.get("max_size") or options.get("min_size", DEFAULT_POOL_SIZE)
        if slots > size:
            yield checks.Warning(
                f"A worker runs up to {slots} jobs at once, but the pool of database {alias!r} has only {size} "
                "connections. A job keeps its connection until it ends, so other jobs can fail waiting for one.",
                f'Set the pool\'s "max_size" to at least {slots}, or set RELET = {{"slots": {size}}}.',
                id="relet.W004",
            )
