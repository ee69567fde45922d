"""Read and change the private state of Django's test tools and connections."""

from __future__ import annotations

import sys
from collections import UserDict
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager
from functools import partial, wraps
from typing import Any

from relet.errors import ReletError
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


def wrap_connecting(
    backend: Any,
    around_driver: Callable[[Callable[[], Any], Any, Any], Any],
    around_setup: Callable[[Any], AbstractContextManager[object]],
) -> None:
    """Wrap how a backend's class connects. This may be repeated.

    It calls `around_driver(connect, connection, params)` for a driver's connection. All of its setup, including the
    receivers of `connection_created`, runs in `around_setup(connection)`.
    """
    if hasattr(backend, "relet_wraps_connections"):
        return
    with _WRAPPING_LOCK.here():
        usual_driver = backend.get_new_connection
        usual_setup = backend.connect

        @wraps(usual_driver)
        def get_new_connection(self: Any, conn_params: Any) -> Any:
            return around_driver(partial(usual_driver, self, conn_params), self, conn_params)

        @wraps(usual_setup)
        def connect(self: Any) -> None:
            with around_setup(self):
                usual_setup(self)

        if not hasattr(backend, "relet_wraps_connections"):
            backend.get_new_connection = get_new_connection
            backend.connect = connect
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


class _CachePerSchema(UserDict[str, Any]):
    """A dictionary whose content depends on the caller's schema."""

    def __init__(self, current_schema: Callable[[], str]) -> None:
        self._current_schema = current_schema
        self._by_schema: dict[str, dict[str, Any]] = {}

    @property
    def data(self) -> dict[str, Any]:  # pyright: ignore[reportIncompatibleVariableOverride]  it is never assigned
        return self._by_schema.setdefault(self._current_schema(), {})

    def clear(self) -> None:
        self._by_schema.clear()


def cache_content_types_per_schema(current_schema: Callable[[], str]) -> None:
    """Give each schema its own cache of content types. This may be repeated. Raises ReletError if that is impossible."""
    model = sys.modules["django.contrib.contenttypes.models"].ContentType
    usual = getattr(model.objects, "_cache", None)
    if isinstance(usual, _CachePerSchema):
        return
    if not isinstance(usual, dict):
        raise ReletError(
            "This release of Django caches content types in a way that Relet does not know, so a job could get those of "
            "another tenant. The job has not run. Upgrade Relet, or use an earlier release of Django."
        )
    cache = _CachePerSchema(current_schema)
    with _WRAPPING_LOCK.here():
        for each in (*model.__subclasses__(), model):  # A model uses copies of the declared managers.
            for manager in (*each._meta.local_managers, *each._meta.managers):
                if getattr(manager, "_cache", None) is usual:
                    manager._cache = cache


def _call_in(block: AbstractContextManager[object], function: Callable[[], object]) -> object:
    with block:
        return function()
