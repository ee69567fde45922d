"""Read Relet's configuration from the Django settings DATABASES and RELET. Invalid settings raise SettingsError.

They determine where jobs are stored and which modules contain tasks. RELET can also hold any Relet setting by name.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, cast
from urllib.parse import quote, urlencode

from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, connections
from msgspec.structs import replace

from relet.errors import SettingsError, UsageError
from relet.formats.cron import zone_of
from relet.formats.suggest import nearest
from relet.settings import Settings
from relet.settings.kinds import render_url
from relet.settings.setting import Given
from relet.settings.table import BY_NAME
from relet.store.external_tx.location import StoreLocation, libpq_keywords
from relet.store.open import sqlite_file

_DJANGO_ONLY_KEYS = ("database", "imports", "cron_tz", "inline_tests", "atomic_database", "atomic_name")
_UTC_NAMES = ("UTC", "GMT", "UCT", "Universal", "Zulu")


def load() -> tuple[Settings, str | None]:
    """Return Relet's settings, and the alias of the Django database that stores the jobs, or None if none does."""
    configured = _read_relet_setting()
    loaded = Settings.load()
    given = {key: Given(value, "settings.RELET") for key, value in configured.items() if key not in _DJANGO_ONLY_KEYS}
    alias = None
    if "url" in configured:
        given["url"] = Given(_resolve_relative_path(str(configured["url"])), "settings.RELET")
    elif "database" in configured or loaded.source("url") == "default":
        alias = configured.get("database", DEFAULT_DB_ALIAS)
        given["url"] = Given(url(_checked_alias(alias)), f"settings.DATABASES[{alias!r}]")
    loaded = replace(loaded, given={**loaded.given, **given}).override({})
    return loaded, alias or _alias_of_url(loaded.url)


def imports() -> Sequence[str]:
    """Return the task modules listed in `RELET["imports"]`, which a worker would not import otherwise."""
    names = _read_relet_setting().get("imports", ())
    return [names] if isinstance(names, str) else names


def atomic_database() -> tuple[str, str]:
    """Return the alias of the database for atomic tasks, and this store's name there. Raises SettingsError."""
    configured = _read_relet_setting()
    return _checked_alias(configured.get("atomic_database", DEFAULT_DB_ALIAS)), configured.get("atomic_name", "")


def cron_zone() -> str | None:
    """Return the default time zone for cron schedules, from `RELET["cron_tz"]`.

    Without that setting, the result is "UTC" if the site uses UTC, and otherwise None.
    """
    site_uses_utc = (settings.TIME_ZONE or "UTC").removeprefix("Etc/") in _UTC_NAMES
    return _read_relet_setting().get("cron_tz", "UTC" if site_uses_utc else None)


def inline_tests() -> bool:
    """Return whether tests run each job as soon as it is enqueued."""
    return bool(_read_relet_setting().get("inline_tests"))


def _read_relet_setting() -> dict[str, Any]:
    setting: object = getattr(settings, "RELET", {})
    if not isinstance(setting, Mapping):
        raise SettingsError('settings.RELET is not a dictionary. Write, for example, RELET = {"database": "default"}.')
    items = cast("Mapping[object, Any]", setting).items()
    configured: dict[str, Any] = {
        str(key).lower(): render_url(value) for key, value in items if value not in (None, "")
    }
    known = (*_DJANGO_ONLY_KEYS, *BY_NAME)
    for key in configured.keys() - known:
        suggestion = nearest(key, known)
        advice = (
            f"Did you mean {suggestion!r}?"
            if suggestion
            else f"Use {', '.join(_DJANGO_ONLY_KEYS)}, or a Relet setting."
        )
        raise SettingsError(f"settings.RELET has an unknown key {key!r}. {advice}")
    if configured.keys() >= {"url", "database"}:
        raise SettingsError("settings.RELET has both 'url' and 'database'. Remove one of them.")
    try:
        zone_of(configured.get("cron_tz", "UTC"))
    except UsageError as error:
        raise SettingsError(f"settings.RELET has an invalid 'cron_tz': {error}") from None
    return configured


def _checked_alias(alias: str) -> str:
    if alias not in connections:
        raise SettingsError(
            f"settings.RELET names the database {alias!r}, but DATABASES has only "
            f"{', '.join(connections)}. Use one of these aliases."
        )
    return alias


def _resolve_relative_path(store_url: str) -> str:
    """Resolve a relative SQLite path against BASE_DIR.

    The web server and the worker may start in different directories, but must use the same file.
    """
    file = sqlite_file(store_url)
    if file is None or file.is_absolute():
        return store_url
    return store_url.replace(":///", f":///{Path(getattr(settings, 'BASE_DIR', '.')).absolute()}/", 1)


def _alias_of_url(store_url: str) -> str | None:
    location = StoreLocation(store_url)
    return next(
        (
            connection.alias
            for connection in connections.all()
            if location.is_django(connection.vendor, connection.settings_dict)
        ),
        None,
    )


def url(alias: str = "default") -> str:
    """Return the Relet store URL for a database in Django's DATABASES setting.

    Raises SettingsError if Relet cannot store jobs in that database.
    """
    connection = cast("Any", connections[alias])
    settings: Mapping[str, Any] = connection.settings_dict
    if connection.vendor == "sqlite" and connection.is_in_memory_db():  # Django's test runner uses in-memory databases.
        return f"sqlite:///:memory:?name=django-{quote(alias)}"
    if connection.vendor == "sqlite":
        return _sqlite_url(Path(settings["NAME"]).absolute())
    if connection.vendor == "postgresql":
        return _postgres_url(settings)
    raise SettingsError(
        f"Django's database {alias!r} is {connection.vendor}, in which Relet cannot store jobs. "
        "Use SQLite or PostgreSQL, or give the App a separate store."
    )


def _sqlite_url(path: Path) -> str:
    """Return the store URL of a SQLite file. The path is not percent-encoded, because the store reads it literally."""
    if set("?#") & set(str(path)):
        raise SettingsError(
            f"A store's URL cannot contain the path {path}, because ? and # are special characters in a URL. "
            "Nothing was opened. Rename the file or its folder, or give the App a separate store."
        )
    return f"sqlite:///{path}"


def _postgres_url(settings: Mapping[str, Any]) -> str:
    """Return the store URL of a PostgreSQL database.

    The connection parameters go into the query string as libpq keywords, so a socket directory works as the host.
    """
    keywords = libpq_keywords(settings)
    return f"postgresql:///{quote(keywords.pop('dbname', ''), safe='')}?{urlencode(keywords, quote_via=quote)}"
