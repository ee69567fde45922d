"""System checks of where jobs are kept. None of them connects."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from django.core import checks
from django.db import connections

from relet.contrib.django import configuration
from relet.errors import SettingsError
from relet.store.sqlite.driver import can_corrupt

_APART = 'RELET = {"url": "sqlite:///jobs.db"} keeps jobs in a file of their own, outside of your transactions.'


def check_store(**_kwargs: Any) -> list[checks.CheckMessage]:
    """What is wrong with the settings, or with the database that they name."""
    try:
        _, alias = configuration.load()
    except SettingsError as error:
        return [checks.Error(str(error), f"For example, {_APART}", id="relet.E001")]
    if alias is None:
        return []
    connection = connections[alias]
    return [*(_of_sqlite if connection.vendor == "sqlite" else _of_postgres)(connection)]


def _of_postgres(connection: Any) -> Iterator[checks.CheckMessage]:
    if connection.Database.__name__ != "psycopg":
        yield checks.Warning(
            f"Database {connection.alias!r} uses psycopg2, with which Relet cannot enqueue.",
            "pip install 'relet[postgres]' brings psycopg 3, which Django then prefers.",
            id="relet.W001",
        )


def _of_sqlite(connection: Any) -> Iterator[checks.CheckMessage]:
    if connection.is_in_memory_db():
        return
    if can_corrupt(connection.Database.sqlite_version_info):
        yield checks.Warning(
            f"SQLite {connection.Database.sqlite_version} can, very rarely, corrupt a file that several processes write.",
            f"In production use PostgreSQL, or a Python with SQLite 3.51.3 or newer. Or: {_APART}",
            id="relet.W002",
        )
    if str(connection.settings_dict["OPTIONS"].get("transaction_mode")).upper() not in ("IMMEDIATE", "EXCLUSIVE"):
        yield checks.Warning(
            'Beside a worker, an atomic() block that reads before it writes can fail with "database is locked".',
            f'Add "OPTIONS": {{"transaction_mode": "IMMEDIATE"}} to DATABASES[{connection.alias!r}].',
            id="relet.W003",
        )
