"""Read and change the private state of Django's test tools and connections."""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager
from functools import partial, wraps
from typing import Any

from relet.runtime.forksafe import ProcessLock

_WRAPPING_LOCK = ProcessLock()


def is_django_in_tests() -> bool:
    """Return whether Django has set up its test environment."""
    # `mail.outbox` proves nothing, because the locmem mail backend creates it in any process.
    return hasattr(getattr(sys.modules.get("django.test.utils"), "_TestState", None), "saved_data")


def is_test_case_block(block: object) -> bool:
    """Return whether this `atomic()` block is one in which Django's `TestCase` wraps a test."""
    return getattr(block, "_from_testcase", False)


def wrap_commit_hooks(connection: Any, around: Callable[[Callable[[], object]], None]) -> None:
    """Make the next commit call `around(hook)` in place of each `on_commit` hook that is registered now."""
    connection.run_on_commit = [
        (savepoints, partial(around, hook), *rest) for savepoints, hook, *rest in connection.run_on_commit
    ]


def watch_transactions(
    connection: Any, *, on_commit: Callable[[], object], on_rollback: Callable[[str | None], object]
) -> None:
    """Report each commit and rollback of a connection, for which Django has no signal.

    `on_rollback` gets the savepoint, or None for the whole transaction. Closing the connection counts as a rollback.
    """

    def follow(name: str, report: Callable[..., object]) -> None:
        usual = getattr(connection, name)

        def method(*args: object) -> None:
            usual(*args)
            report(*args)

        setattr(connection, name, method)

    follow("commit", on_commit)
    follow("savepoint_rollback", on_rollback)
    follow("rollback", partial(on_rollback, None))
    follow("close", partial(on_rollback, None))


@contextmanager
def default_options(connection: Any, **options: object) -> Generator[None]:
    """Add defaults to the `OPTIONS` of one connection. Its settings are copied, because all threads share them."""
    usual = connection.settings_dict
    connection.settings_dict = usual | {"OPTIONS": options | usual["OPTIONS"]}
    try:
        yield
    finally:
        connection.settings_dict = usual


def enable_health_check(connection: Any) -> None:
    """Make an open connection check its health at its next use, whatever `CONN_HEALTH_CHECKS` says."""
    connection.health_check_enabled = True


def wrap_health_checks(connection: Any, around: Callable[[Any], AbstractContextManager[object]]) -> None:
    """Run each health check of a connection, and of its psycopg pool, in `around(driver)`. This may be repeated."""
    if "is_usable" not in vars(connection):
        connection.is_usable = lambda usual=connection.is_usable: _call_in(around(connection.connection), usual)
    pool = getattr(connection, "_connection_pools", {}).get(connection.alias)
    if (check := getattr(pool, "_check", None)) is not None and "relet_checks" not in vars(pool):

        def wrapped_check(driver: Any) -> None:
            _call_in(around(driver), partial(check, driver))

        vars(pool).update(_check=wrapped_check, relet_checks=True)


def wrap_new_connections(backend: Any, around: Callable[[Callable[[], Any], Any, Any], Any]) -> None:
    """Make a backend's class call `around(connect, connection, params)` for a driver's connection. This may be repeated."""
    if hasattr(backend, "relet_wraps_connections"):
        return
    with _WRAPPING_LOCK.here():
        usual = backend.get_new_connection

        @wraps(usual)
        def get_new_connection(self: Any, conn_params: Any) -> Any:
            return around(partial(usual, self, conn_params), self, conn_params)

        if not hasattr(backend, "relet_wraps_connections"):
            backend.get_new_connection = get_new_connection
            backend.relet_wraps_connections = True


def note_isolation_level(connection: Any, level: object) -> None:
    """Set the field that the PostgreSQL backend sets when it opens a driver's connection itself."""
    connection.isolation_level = level


def detach_driver(connection: Any) -> None:
    """Make a connection count as closed, but leave its driver's connection open."""
    connection.connection = None


def has_used_server_cursor(connection: Any) -> bool:
    """Return whether `QuerySet.iterator` has opened a cursor on the server since the last call of this function."""
    count = getattr(connection, "_named_cursor_idx", None)
    connection._named_cursor_idx = count and 0
    return count != 0  # If a release of Django no longer counts, assume the worst.


def configure_as_new(pool: Any, driver: Any) -> None:
    """Give a connection of Django's pool the time zone and the role that the pool gives to a new one."""
    pool._configure(driver)


def _call_in(block: AbstractContextManager[object], function: Callable[[], object]) -> object:
    with block:
        return function()
