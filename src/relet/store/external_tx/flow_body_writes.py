"""Show a flow each write that its own code makes through Django or SQLAlchemy, before the database gets it."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any, cast

from relet.store.connections.current import flow_body
from relet.store.external_tx.django import has_django, used_connections
from relet.store.external_tx.statements import OWN_STATEMENT, changes_rows


def watch_django_writes() -> None:
    """Watch Django's connections, if it is loaded. Call this in the thread that is about to run a flow."""
    if has_django():
        _watch_new_connections()
        for connection in used_connections():
            _watch_connection(connection)


def watch_sqlalchemy_writes() -> None:
    """Watch all engines. That can break a query that is running, so call this once, before the first job."""
    from sqlalchemy import event
    from sqlalchemy.engine import Engine

    event.listen(
        Engine, "before_cursor_execute", _on_sqlalchemy_statement, retval=True
    )  # Otherwise it would be wrapped.


def _on_sqlalchemy_statement(
    _connection: object, _cursor: object, sql: object, params: object, context: Any, _many: bool
) -> tuple[object, object]:
    # Relet's own statements belong to an enqueue, which the flow has already seen.
    if flow_body() is not None and not (context and context.execution_options.get(OWN_STATEMENT)):
        _before_statement(sql)
    return sql, params


@cache
def _watch_new_connections() -> None:
    from django.db.backends.signals import connection_created

    cast("Any", connection_created).connect(_watch_connection)


def _watch_connection(connection: Any, **_signal: object) -> None:
    if _on_django_statement not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, _on_django_statement)  # An open `execute_wrapper` block removes the last.


def _on_django_statement(execute: Callable[..., Any], sql: object, *others: Any) -> Any:
    _before_statement(sql)
    return execute(sql, *others)


def _before_statement(sql: object) -> None:
    if (body := flow_body()) is not None and isinstance(sql, str) and changes_rows(sql):
        body.before_effect("writes to a database")
