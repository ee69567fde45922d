"""Django's connections: the driver's own connection below them, and the one in whose transaction we are."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from relet.errors import UsageError
from relet.store.foreign.place import StorePlace


def has_django() -> bool:
    """Whether there is a Django project in this process."""
    conf = sys.modules.get("django.conf")
    return conf is not None and "django.db" in sys.modules and conf.settings.configured


def driver_connection(wrapper: Any) -> object:
    """What Django's connection works on, connected."""
    wrapper.ensure_connection()
    raw: object = wrapper.connection
    if type(raw).__module__.partition(".")[0] in ("psycopg", "sqlite3"):
        return raw
    raise UsageError(
        f"Django's connection {wrapper.alias!r} works by {type(raw).__module__}; Relet can write in its transactions by "
        "psycopg 3 or sqlite3. Install psycopg 3, which Django prefers when it finds it."
    )


def open_atomic(place: Callable[[], StorePlace], *, in_test: bool = False) -> object | None:
    """The connection that is in `transaction.atomic()` or has autocommit off, if its database is the app's; None otherwise.

    Cheap where Django is not used: `place` is asked only inside of a transaction. `in_test`: the database may be the one that
    tests have in the place of the app's.
    """
    if not has_django():
        return None
    connections = sys.modules["django.db"].connections
    for alias in connections:
        wrapper = connections[alias]
        manual = wrapper.connection is not None and not wrapper.autocommit  # the flag is False before it connects
        if not (wrapper.in_atomic_block or manual):
            continue
        matches = place().stands_for if in_test else place().is_django
        if matches(wrapper.vendor, wrapper.settings_dict):
            return wrapper
    return None
