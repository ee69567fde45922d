"""Tell a group's writer before the caller's transaction ends, or begins a savepoint.

A group's generator runs between two members, and may commit or roll back. Members that wait for their batch must share
the fate of the transaction in which they were sent. If its end cannot be watched, they must not wait.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from relet.app import App
from relet.app.binding import Watcher
from relet.store.external_tx.transactions import kind_of

_KEEPS_WRITES = {"commit": True, "savepoint": True, "rollback": False, "savepoint_rollback": False}
"""The methods of Django's connection to watch. Django has no hook that runs before them."""
_WATCHERS = "relet_watchers"
"""The attribute of a watched connection that holds its watchers, and the attributes that the watch has replaced."""


def watch_transaction(app: App, tx: Any, watcher: Watcher) -> Callable[[], None] | None:
    """Watch a Django transaction, or the open `app.transaction()` if `tx` is None.

    Return the function that ends the watch, or None for any other transaction.
    """
    if tx is not None:
        # `django.db.connection` is only a proxy for the object whose methods `atomic()` calls.
        connection = sys.modules["django.db"].connections[tx.alias] if kind_of(tx) == "django" else None
        return connection and _watch_django(app, connection, watcher)
    binding = app._binding.get()
    if binding is None or not binding.is_active or binding.watchers is None:
        return None
    binding.watchers.append(watcher)
    return partial(binding.watchers.remove, watcher)


def _watch_django(app: App, connection: Any, watcher: Watcher) -> Callable[[], None]:
    def watch(keeps_writes: bool) -> None:
        with app.bind(connection):  # Django has already left its `atomic()` block when it commits.
            watcher(keeps_writes)

    attributes: dict[str, Any] = connection.__dict__
    if _WATCHERS not in attributes:
        attributes[_WATCHERS] = [], {name: attributes[name] for name in _KEEPS_WRITES if name in attributes}
        for name in _KEEPS_WRITES:
            attributes[name] = partial(_call_watched, connection, name, getattr(connection, name))
    watchers, earlier = attributes[_WATCHERS]
    watchers.append(watch)

    def end() -> None:
        watchers.remove(watch)
        if not watchers:
            for name in (_WATCHERS, *_KEEPS_WRITES):
                del attributes[name]
            attributes.update(earlier)

    return end


def _call_watched(connection: Any, name: str, method: Callable[..., Any], *args: Any) -> Any:
    watchers: list[Watcher] = getattr(connection, _WATCHERS)[0]
    try:
        for watcher in [*watchers]:
            watcher(_KEEPS_WRITES[name])
    except BaseException:
        if name == "commit":  # Django rolls back only after its own errors.
            connection.rollback()
        raise
    return method(*args)
