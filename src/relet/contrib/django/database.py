"""The store URL of an entry of DATABASES."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, cast
from urllib.parse import quote, urlencode

from django.db import connections

from relet.errors import SettingsError
from relet.store.foreign.place import libpq_keywords


def url(alias: str = "default") -> str:
    """The store URL of a database of Django's settings. Raises SettingsError where Relet cannot keep jobs in it."""
    connection = cast("Any", connections[alias])
    settings: Mapping[str, Any] = connection.settings_dict
    if connection.vendor == "sqlite" and connection.is_in_memory_db():  # as in tests
        return f"sqlite:///:memory:?name=django-{quote(alias)}"
    if connection.vendor == "sqlite":
        return _file(Path(settings["NAME"]).absolute())
    if connection.vendor == "postgresql":
        return _postgres(settings)
    raise SettingsError(
        f"Django's database {alias!r} is {connection.vendor}, in which Relet cannot keep jobs. Use SQLite or PostgreSQL, or "
        "give the App a store of its own."
    )


def _file(path: Path) -> str:
    """The store takes a path as it stands, with its spaces and accents."""
    if set("?#") & set(str(path)):
        raise SettingsError(
            f"A store's URL cannot hold the path {path}, for ? and # have a meaning there. Nothing was opened. Rename the file, "
            "or its folder, or give the App a store of its own."
        )
    return f"sqlite:///{path}"


def _postgres(settings: Mapping[str, Any]) -> str:
    """By libpq's keywords, so that a socket directory as the host needs no care."""
    keywords = libpq_keywords(settings)
    return f"postgresql:///{quote(keywords.pop('dbname', ''), safe='')}?{urlencode(keywords, quote_via=quote)}"
