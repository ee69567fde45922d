"""Drive libpq without a cursor, and restore a connection's private fields. `versions.py` bounds psycopg's version."""

from collections.abc import Callable
from copy import copy
from typing import Any

from psycopg.adapt import AdaptersMap
from psycopg.errors import error_from_result
from psycopg.generators import execute, fetch_many, pipeline_communicate

__all__ = ["error_from_result", "execute", "fetch_many", "pipeline_communicate", "save_client_state"]


def save_client_state(connection: Any) -> Callable[[], None]:
    """Return a function that gives a connection its present options, adapters and handlers again.

    That function also forgets the prepared statements, so its caller must deallocate them.
    """
    fields: dict[str, Any] = connection.__dict__.copy()
    containers = {
        name: copy(fields[name])
        for name in ("_notice_handlers", "_notify_handlers", "_notifies_backlog")
        if name in fields
    }
    adapters = AdaptersMap(connection.adapters)
    threshold = connection.prepare_threshold

    def restore() -> None:
        connection.__dict__.update(fields | {name: copy(each) for name, each in containers.items()})
        connection._adapters = AdaptersMap(adapters)
        connection._prepared = type(connection._prepared)()
        connection.prepare_threshold = threshold

    return restore
