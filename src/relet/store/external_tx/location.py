"""Check whether a caller's own connection points to the same database as the app's store."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from relet.store.external_tx.connection import DatabaseIdentity, Engine

_LOCAL_HOSTS = frozenset({"", "localhost", "127.0.0.1", "::1"})
_LIBPQ = ("dbname", "host", "port", "user", "pass", "service", "ssl", "gss", "krb", "require", "channel_binding")
"""Prefixes of the libpq keywords that locate a server and log in. Only these are copied from Django's settings."""


class StoreLocation:
    """The engine, the SQLite library, and the file or database name that a store URL specifies."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self.engine: Engine = "sqlite" if parts.scheme.startswith(("sqlite", "cluster")) else "postgres"
        self.requires_stdlib = parts.scheme == "sqlite+stdlib"
        """Whether the URL forces the standard library's sqlite3 module instead of apsw."""
        self.url = url
        self.identity = DatabaseIdentity(url)
        """Checks whether a connection leads to the store's PostgreSQL database, even through another address."""
        path = parts.path.removeprefix("/")
        self._path = path if self.engine == "sqlite" else unquote(path)
        """For SQLite, the file path exactly as in the URL. Otherwise, the percent-decoded database name."""

    @property
    def in_memory(self) -> bool:
        """Whether the store is an in-memory SQLite database."""
        return self.engine == "sqlite" and self._path == ":memory:"

    @property
    def file(self) -> Path:
        """The path of the database file, for a SQLite store that is not in memory."""
        return Path(self._path)

    def is_file(self, databases: Iterable[Iterable[Any]]) -> bool:
        """Return whether the store's file is the main database in this result of `pragma database_list`."""
        return any(name == "main" and self._is_path(str(file)) for _, name, file in databases)

    def is_django(self, vendor: str, settings: Mapping[str, Any]) -> bool:
        """Return whether a database from Django's settings is the store's database."""
        if self.engine == "sqlite":
            return vendor == "sqlite" and self._is_path(str(settings["NAME"]))
        return vendor == "postgresql" and self._is_database(settings)

    def is_django_or_test_database(self, vendor: str, settings: Mapping[str, Any]) -> bool:
        """Return whether these Django settings point to the store's database, or to Django's test copy of it."""
        if self.is_django(vendor, settings):
            return True
        tests: Mapping[str, Any] = settings.get("TEST") or {}
        name = str(settings["NAME"])
        test = str(tests.get("NAME") or "")
        # Treat every SQLite test database as the test copy of Relet's database.
        # Comparing file names is impossible, because Django's test runner overwrites the original name in the settings.
        if self.engine == "sqlite":
            return vendor == "sqlite" and ("memory" in name or bool(test))
        if vendor != "postgresql":
            return False
        store_database, _ = _servers(self.url)
        return name.startswith(test or f"test_{store_database}") and self._is_database(
            {**settings, "NAME": store_database}
        )

    def _is_path(self, file: str) -> bool:
        try:
            return bool(file) and Path(file).samefile(self._path)
        except OSError:  # The file has not been created yet.
            return not self.in_memory and Path(file).resolve() == self.file.resolve()

    def _is_database(self, settings: Mapping[str, Any]) -> bool:
        name, servers = _servers(self.url)
        their_name, their_servers = _database_and_servers(libpq_keywords(settings))
        return their_name == name and not servers.isdisjoint(their_servers)


def libpq_keywords(settings: Mapping[str, Any]) -> dict[str, str]:
    """Return the libpq keywords of a Django database, including OPTIONS such as TLS, `service` and `passfile`."""
    options: Mapping[str, Any] = settings.get("OPTIONS") or {}
    keywords = {key: str(value) for key, value in options.items() if key.startswith(_LIBPQ) and value is not None}
    if role := options.get("assume_role"):
        keywords["options"] = "-c role=" + re.sub(r"([\\ ])", r"\\\1", role)
    keys = {"dbname": "NAME", "host": "HOST", "port": "PORT", "user": "USER", "password": "PASSWORD"}
    return keywords | {keyword: str(settings[key]) for keyword, key in keys.items() if settings.get(key)}


@lru_cache(64)
def _servers(url: str) -> tuple[str, set[tuple[str, str]]]:
    """Return the database name in a PostgreSQL URL, and the (host, port) of each of its servers."""
    from psycopg.conninfo import conninfo_to_dict

    from relet.store.postgres.address import Address

    return _database_and_servers(conninfo_to_dict(Address.parse(url).conninfo))


def _database_and_servers(keywords: Mapping[str, object]) -> tuple[str, set[tuple[str, str]]]:
    hosts = str(keywords.get("host", "")).split(",")
    ports = str(keywords.get("port", "5432")).split(",")
    ports = ports if len(ports) == len(hosts) else ports[:1] * len(hosts)
    return str(keywords.get("dbname") or keywords.get("service", "")), {
        (_host(host), port) for host, port in zip(hosts, ports, strict=True)
    }


def _host(host: str) -> str:
    return "localhost" if host in _LOCAL_HOSTS else host.lower()
