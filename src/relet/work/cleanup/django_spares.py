"""Let Django jobs reuse their connections to PostgreSQL, each with a clean session.

After a job, its psycopg connection is reset and kept as a *spare*. To Django it is closed. When a later job connects with
the same parameters, it gets that spare, and Django prepares it and sends `connection_created` as for a new connection.

No reset removes a custom setting such as `app.tenant`, which then reads as '' instead of missing, and PostgreSQL cannot
list such settings. So a connection that may have one is closed. That is a guess, but a wrong one costs only a connection.

A connection through a pooler is left to Django. In transaction mode, a reset would hit the session of another client.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from typing import Any

from relet.errors import SettingsError
from relet.introspection.django import (
    configure_as_new,
    detach_driver,
    has_used_server_cursor,
    note_isolation_level,
    wrap_connecting,
)
from relet.introspection.versions import require_tested_version
from relet.logs import get_logger
from relet.runtime.clock import FAR_FUTURE, SECOND, SystemClock, pause
from relet.runtime.forksafe import ProcessLock
from relet.runtime.threads import Thread
from relet.store.connections.current import RUNNING
from relet.store.external_tx.run_session import limited_wait

MAX_IDLE_US = 2 * SECOND
"""How long a spare waits without CONN_MAX_AGE. DROP DATABASE waits five seconds for other connections to end."""
MAX_AGE_US = 60 * SECOND
"""How long a connection is reused without CONN_MAX_AGE, so that jobs follow a changed address or role setting."""

_RESET = (
    "close all; reset session authorization; reset role; reset all; deallocate all; unlisten *; discard temp; "
    "discard sequences; select pg_catalog.pg_advisory_unlock_all()"
)
"""Does what DISCARD ALL does, but keeps the plans of triggers and functions, which are slow to make."""
_INSPECT = "select pg_catalog.pg_backend_pid(), exists (select from pg_catalog.pg_policy)"
"""Shows whether a pooler is in between, and whether the database has policies of row-level security."""
_CUSTOM_SETTING = re.compile(
    r"""set_config"?\s*\((?!\s*'(?:relet\w*\.)?\w+'\s*,)|set\s+(?:local\s+|session\s+)?"?\w+"?\s*\."""
)
"""Matches a statement in lower case that may make a custom setting, other than Relet's own."""
_REUSABLE = "relet_reusable"
"""The attribute of a psycopg connection that holds its `_Reusable`."""
_ADDED_WRAPPERS = "relet_added_wrappers"
"""The attribute of a Django connection that holds the execute wrappers which `connection_created` has added."""
_CLOCK = SystemClock()


@dataclass(eq=False)
class _Reusable:
    """A psycopg connection that leads directly to its server."""

    driver: Any
    alias: str
    key: object
    """The parameters that the connection was made with."""
    isolation_level: object
    restore_driver: Callable[[], None]
    opened_at: int
    expires_at: int = FAR_FUTURE
    may_have_custom_setting: bool = False


class _Spares:
    """The spares of this process. A thread closes those that expire, and runs only while there are any."""

    def __init__(self) -> None:
        self._lock = ProcessLock()
        self._by_pid: dict[int, list[_Reusable]] = {}
        """A forked child must not touch the sockets of its parent. A process has an entry while its thread runs."""
        self._cleared_at = 0

    def put(self, spare: _Reusable) -> bool:
        """Keep a connection, unless it was opened before the last `clear`. Return whether it is kept."""
        with self._lock.here():
            if spare.opened_at <= self._cleared_at:
                return False
            if os.getpid() not in self._by_pid:
                Thread(target=self._close_expired, name="relet-spares", daemon=True).start()
            self._by_pid.setdefault(os.getpid(), []).append(spare)
        return True

    def take(self, alias: str, key: object) -> _Reusable | None:
        """Remove and return the newest spare with these parameters.

        If there is none, close the alias's oldest one. Changing parameters would otherwise use up the server's connections.
        """
        with self._lock.here():
            spares = self._by_pid.get(os.getpid(), [])
            of_alias = [spare for spare in spares if spare.alias == alias]
            found = next((spare for spare in reversed(of_alias) if spare.key == key), None)
            if found is not None:
                spares.remove(found)
            else:
                self._close(lambda spare: spare in of_alias[:1])
        return found

    def clear(self) -> None:
        """Close all spares, and keep none of the connections that are now in use."""
        with self._lock.here():
            self._cleared_at = _CLOCK.steady()
            self._close(lambda _: True)

    def _close(self, is_chosen: Callable[[_Reusable], bool]) -> None:
        spares = self._by_pid.get(os.getpid(), [])
        for spare in list(filter(is_chosen, spares)):
            spares.remove(spare)
            spare.driver.close()

    def _close_expired(self) -> None:
        while True:
            pause(SECOND)
            with self._lock.here():
                self._close(lambda spare: spare.expires_at <= _CLOCK.steady())
                if not self._by_pid[os.getpid()]:
                    del self._by_pid[os.getpid()]
                    return


SPARES = _Spares()
_POOLERS: set[tuple[object, object]] = set()
"""The hosts and ports at which a pooler has answered."""


def offer_spares() -> None:
    """Make Django's backend for psycopg 3, if that is loaded, give spares to jobs. This may be repeated."""
    backend: Any = sys.modules.get("django.db.backends.postgresql.base")
    if getattr(backend, "is_psycopg3", False) and hasattr(backend, "DatabaseWrapper"):
        wrap_connecting(backend.DatabaseWrapper, _connect, _replacing_repeated_wrappers)


def _connect(connect: Callable[[], Any], connection: Any, params: dict[str, Any]) -> Any:
    address = (params.get("host"), params.get("port"))
    if RUNNING.get(None) is None or address in _POOLERS or not _has_tested_psycopg():
        return connect()
    # Only atomic jobs add a timeout. Django applies the isolation level while it connects.
    key = (params | {"connect_timeout": None}, connection.settings_dict["OPTIONS"].get("isolation_level"))
    if (spare := SPARES.take(connection.alias, key)) is not None:
        if _is_healthy(spare.driver):
            note_isolation_level(connection, spare.isolation_level)
            return spare.driver
        spare.driver.close()
        SPARES.clear()  # Each of the others might take as long to fail.
    opened_at = _CLOCK.steady()
    driver = connect()
    if not hasattr(driver, _REUSABLE):  # Django's own pool hands a connection out repeatedly.
        from relet.introspection.psycopg import save_client_state

        with suppress(Exception):  # The job's first statement reports a lost connection.
            row = _run(driver, _INSPECT)
            # A policy often reads a setting that a stored function has made, which no statement shows.
            has_policies = row.get_value(0, 1) == b"t"
            if int(row.get_value(0, 0)) != driver.info.backend_pid:
                _POOLERS.add(address)
            elif not has_policies or _project_asks_for_reuse(connection):
                driver.cursor_factory = _watching_settings(driver.cursor_factory)
                restore = save_client_state(driver)
                reusable = _Reusable(driver, connection.alias, key, connection.isolation_level, restore, opened_at)
                vars(driver)[_REUSABLE] = reusable
    return driver


@cache
def _has_tested_psycopg() -> bool:
    try:
        require_tested_version("psycopg")
    except SettingsError as error:
        get_logger("relet.integrations").warning("Jobs do not reuse Django's connections. %s", error)
        return False
    return True


def _project_asks_for_reuse(connection: Any) -> bool:
    return connection.settings_dict["CONN_MAX_AGE"] != 0 or bool(getattr(connection, "pool", None))


@cache
def _watching_settings(cursor_class: Any) -> Any:
    """Return a subclass that notes custom settings. Django's execute wrappers would miss what is sent past them."""

    class Cursor(cursor_class):
        def execute(self, query: Any, *args: Any, **options: Any) -> Any:
            _note_custom_setting(self, query)
            return cursor_class.execute(self, query, *args, **options)

        def executemany(self, query: Any, *args: Any, **options: Any) -> Any:
            _note_custom_setting(self, query)
            return cursor_class.executemany(self, query, *args, **options)

    return Cursor


def _note_custom_setting(cursor: Any, query: Any) -> None:
    text = (query.as_string(cursor) if hasattr(query, "as_string") else str(query)).lower()
    if "set" in text and _CUSTOM_SETTING.search(text) and (reusable := getattr(cursor.connection, _REUSABLE, None)):
        reusable.may_have_custom_setting = True


@contextmanager
def _replacing_repeated_wrappers(connection: Any) -> Generator[None]:
    """Let an execute wrapper that a receiver adds in the block replace the one that it added for an earlier job."""
    before = connection.execute_wrappers.copy()
    yield
    if connection.execute_wrappers == before or RUNNING.get(None) is None:
        return
    wrappers: list[Any] = connection.execute_wrappers
    added = wrappers.copy()
    for wrapper in before:
        with suppress(ValueError):
            added.remove(wrapper)
    earlier: list[Any] = [old for old in getattr(connection, _ADDED_WRAPPERS, ()) if old in before and old in wrappers]
    for new in added:
        if (old := next((each for each in earlier if _origin(each) is _origin(new)), None)) is not None:
            earlier.remove(old)
            # The new one takes the old one's place, because an open `execute_wrapper` block removes the last.
            del wrappers[max(index for index, each in enumerate(wrappers) if each == new)]
            wrappers[wrappers.index(old)] = new
    vars(connection)[_ADDED_WRAPPERS] = earlier + added


def _origin(wrapper: object) -> object:
    return getattr(wrapper, "__code__", type(wrapper))


def _is_healthy(driver: Any) -> bool:
    """Return whether the server answers, and has not been made read-only, as an old primary often is."""
    with suppress(Exception):
        before = driver.info.parameter_status("default_transaction_read_only")
        _run(driver, "")
        return driver.info.parameter_status("default_transaction_read_only") == before
    return False


def _run(driver: Any, statement: str) -> Any:
    """Send statements without BEGIN, and return libpq's last result. Fail soon if the server is gone."""
    from relet.introspection.psycopg import error_from_result, execute

    with limited_wait(driver):
        driver.pgconn.send_query(statement.encode())
        result = driver.wait(execute(driver.pgconn))[-1]
    if result.error_message:
        raise error_from_result(result)
    return result


def release(connection: Any) -> None:
    """Close a Django connection whose session can be reset, and keep its psycopg connection as a spare if possible.

    Any other connection stays open. Django's own pool gets its connection back with a clean session.
    """
    driver = connection.connection
    reusable: _Reusable | None = getattr(driver, _REUSABLE, None)
    # A backend with a pool of its own may have put a proxy around the driver.
    if reusable is None or reusable.driver is not driver or connection.in_atomic_block:
        return
    if reusable.may_have_custom_setting or not _reset(connection, reusable):
        driver.close()
    elif not getattr(connection, "pool", None) and _keep(reusable, connection.settings_dict["CONN_MAX_AGE"]):
        detach_driver(connection)
    with suppress(Exception):  # A broken connection needs no closing.
        connection.close()


def _reset(connection: Any, reusable: _Reusable) -> bool:
    """Remove what a job has left in its session, and return whether another job may now use the connection."""
    driver = reusable.driver
    # An unfinished `iterator()` closes its cursor when it is collected, which could abort another job's transaction.
    if has_used_server_cursor(connection) or driver.info.transaction_status.name != "IDLE":
        return False
    with suppress(Exception):  # The connection may be broken.
        reusable.restore_driver()
        # Setting Django's time zone here saves the next job a round trip.
        zone = (connection.timezone_name or "").replace("'", "''")
        _run(driver, f"{_RESET}; set time zone '{zone}'" if zone else _RESET)
        if pool := getattr(connection, "pool", None):
            with limited_wait(driver):
                configure_as_new(pool, driver)
        return True
    return False


def _keep(reusable: _Reusable, max_age_s: float | None) -> bool:
    now = _CLOCK.steady()
    if max_age_s == 0:
        reusable.expires_at = min(reusable.opened_at + MAX_AGE_US, now + MAX_IDLE_US)
    elif max_age_s is not None:
        reusable.expires_at = reusable.opened_at + int(max_age_s * SECOND)
    return now < reusable.expires_at and SPARES.put(reusable)
