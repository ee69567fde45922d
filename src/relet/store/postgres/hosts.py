"""Find the primary server among the hosts of a PostgreSQL URL.

The primary is the writable host with the highest timeline, a number that PostgreSQL increases with each failover.

libpq alone would try the hosts in order and take the first writable one. A host that does not respond would then delay
every connection, and a former primary that is still running could be chosen. This module therefore queries all hosts in
parallel, and caches the answers for the process.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from contextlib import closing, contextmanager
from functools import cache, lru_cache
from threading import Condition
from typing import NoReturn

import psycopg

from relet.runtime.clock import MS, SECOND, Clock, SystemClock
from relet.runtime.threads import Thread
from relet.store.db.call_timer import REPLY_TIMEOUT_US, current_timer, steady
from relet.store.db.statements import folder, for_postgres, parse
from relet.store.postgres.address import Address
from relet.store.postgres.connection import USE_RELET_SETTINGS, DeadlineConnection, is_connection_lost, probe, translate

GRACE_US = 500 * MS
"""How long to wait for the other hosts once a writable host is found. A reply that arrives later is still used."""
REFRESH_US = 60 * SECOND
"""How often all hosts are checked for a failover even if no error has occurred.

Reads from a former primary still succeed, so errors alone would not reveal every failover.
"""
TIMELINE_MEMORY_US = 2 * REFRESH_US
"""How long to keep rejecting older primaries after the newest primary has disappeared.

The highest timeline must be forgotten eventually, because a server may have been restored to an earlier one.
"""

UNKNOWN = 0
"""The placeholder for a timeline that the server does not report, as on some hosted variants of PostgreSQL."""
_CONTENDED = ("40", "55P03", "57014")
_READ_COMMITTED = b"set transaction isolation level read committed; "


class Hosts:
    """One process's cached view of which host of a URL is the primary. Thread-safe."""

    def __init__(self, servers: tuple[Address, ...], clock: Clock) -> None:
        self._servers = servers
        self._clock = clock
        self._changed = Condition()
        self._answers: dict[Address, int | Exception] = {}
        """The result of checking each host: its timeline if it accepts writes, and otherwise an exception."""
        self._pending: set[Address] = set()
        self._systems: dict[Address, int] = {}
        """The system identifier of each writable host. A primary and its standbys have the same one."""
        self._system = UNKNOWN
        """The identifier of the system that has the highest timeline."""
        self._highest_timeline = UNKNOWN
        self._highest_seen_at = self._refresh_at = clock.steady()

    def suspect_failover(self) -> None:
        """Query all hosts again before the next use, because an error suggests a failover."""
        self._refresh_at = self._clock.steady()

    def primary(self) -> Address:
        """Return the primary's address. Raises psycopg.OperationalError, with each host's reason, if there is none."""
        with self._changed:
            if self._clock.steady() >= self._refresh_at or self._known_primary() is None:
                until = steady() + current_timer().left_us(REPLY_TIMEOUT_US)
                self._query_all()
                self._wait_for_primary(until)
                self._wait_for_other_hosts()
                # Another thread may have just started a new search for the primary, so wait for that search too.
                self._wait_for_primary(until)
            return self._known_primary() or self._raise_no_primary()

    def is_superseded(self, timeline: int) -> bool:
        """Return whether a server with this timeline is no longer the primary, because another has been promoted.

        Occasionally, this first asks all hosts for their timelines, which blocks for at most `GRACE_US`.
        """
        if self._clock.steady() >= self._refresh_at:
            with self._changed:
                self._query_all()
                self._wait_for_other_hosts()
        return timeline < self._highest_timeline

    def _known_primary(self) -> Address | None:
        return next((server for server in self._servers if self._answers.get(server) == self._highest_timeline), None)

    def _wait_for_primary(self, until: int) -> None:
        self._changed.wait_for(lambda: self._known_primary() or not self._pending, (until - steady()) / SECOND)

    def _wait_for_other_hosts(self) -> None:
        self._changed.wait_for(lambda: not self._pending, GRACE_US / SECOND)

    def _query_all(self) -> None:
        now = self._clock.steady()
        self._refresh_at = now + REFRESH_US
        if now - self._highest_seen_at > TIMELINE_MEMORY_US:
            self._highest_timeline = UNKNOWN
        self._answers.clear()
        for server in set(self._servers) - self._pending:
            self._pending.add(server)
            try:
                Thread(target=self._query_host, args=(server,), name="relet-hosts", daemon=True).start()
            except RuntimeError:  # An exiting interpreter cannot start threads, but may still enqueue.
                self._query_host(server)

    def _query_host(self, server: Address) -> None:
        system = UNKNOWN
        try:
            with closing(probe(server, "read-write")) as connection:
                answer = timeline_of(connection)
                with _if_supported():
                    system = _query_number(connection, failover_statement("system_identifier"))
        except Exception as error:  # noqa: BLE001  Another thread is waiting for the outcome.
            answer = error
        with self._changed:
            self._answers[server] = answer
            self._systems[server] = system
            self._pending.discard(server)
            if isinstance(answer, int) and answer >= self._highest_timeline:
                self._follow(answer, system)
            if not self._pending and self._known_primary() is None:
                self._follow_new_system()
            self._changed.notify_all()

    def _follow(self, timeline: int, system: int) -> None:
        self._highest_timeline, self._system, self._highest_seen_at = timeline, system, self._clock.steady()

    def _follow_new_system(self) -> None:
        """Accept a writable host of another system, as pg_upgrade leaves it. Its timelines begin at 1 again."""
        others = [
            (answer, system)
            for server, answer in self._answers.items()
            if isinstance(answer, int) and (system := self._systems[server]) not in (UNKNOWN, self._system)
        ]
        if others and self._system != UNKNOWN:
            self._follow(*max(others))

    def _raise_no_primary(self) -> NoReturn:
        reasons = "; ".join(f"{server.host}: {self._reason(server)}" for server in self._servers)
        raise psycopg.OperationalError(
            f"the PostgreSQL URL cannot be used now, because no host is the primary server ({reasons})"
        )

    def _reason(self, server: Address) -> str:
        answer = self._answers.get(server)
        if isinstance(answer, int):
            return f"deposed, on timeline {answer} after {self._highest_timeline} was seen"
        return "no answer yet" if answer is None else failure_reason(answer)


def hosts_of(address: Address) -> Hosts | None:
    """Return this process's `Hosts` object for an address, or None if the address has a single host."""
    return _hosts(address, os.getpid())


@lru_cache(64)
def _hosts(address: Address, _pid: int) -> Hosts | None:
    """Return the tracker of the URL's primary, or None if there is only one host.

    `_pid` gives each process its own cached object, because a forked child cannot use its parent's threads or lock.
    """
    servers = address.servers(balanced=True)
    return Hosts(servers, SystemClock()) if len(servers) > 1 else None


def primary_of(address: Address) -> Address:
    """Return an address that lists only the primary host. Raises StoreUnavailable.

    This is for external programs, which would otherwise pick the first writable host, possibly a former primary.
    """
    hosts = hosts_of(address)
    try:
        return address if hosts is None else hosts.primary()
    except psycopg.Error as error:
        raise translate(error, address.shown, committing=False) from error


def failure_reason(error: Exception) -> str:
    """Return why a connection attempt failed, without the address and advice that libpq adds."""
    return " ".join(str(error).partition("\n")[0].rpartition("failed: ")[2].split()) or type(error).__name__


@cache
def failover_statement(name: str, schema: str = "relet") -> bytes:
    """Return a statement from `failover.sql`, for use on a plain psycopg connection."""
    return for_postgres(
        parse(folder("sql").joinpath("postgres", "failover.sql").read_text(encoding="utf-8"))[name].sql, schema
    ).encode()


def timeline_of(connection: DeadlineConnection) -> int:
    """Return the server's timeline, or `UNKNOWN`. Raises psycopg.Error."""
    with _if_supported():
        return _query_number(connection, failover_statement("timeline_now"))
    return UNKNOWN


def restart_leases(connection: DeadlineConnection, schema: str, timeline: int) -> None:
    """Give every registered worker a full new lease, once after each database failover. Raises psycopg.Error.

    The stored lease deadlines come from the old primary's clock. If the new primary's clock were ahead, live workers
    would lose their jobs. If it were behind, the jobs of dead workers would be left waiting.
    """
    if timeline == UNKNOWN:
        return
    with _if_supported():
        if _query_number(connection, failover_statement("timeline_known", schema)) != timeline:
            adopt = failover_statement("timeline_adopt", schema).replace(b":n", b"%d" % timeline)
            connection.execute(_READ_COMMITTED + adopt)


def repair_sequences(connection: DeadlineConnection, schema: str) -> None:
    """Advance the sequences that logical replication has left behind the rows. Raises psycopg.Error.

    New jobs and events would otherwise sort before older ones. A replica that began as a physical clone cannot be told
    from its original, so every new connection checks.
    """
    settings = _READ_COMMITTED + USE_RELET_SETTINGS + b"; "
    with _if_supported():
        try:
            count = failover_statement("sequences_count_behind", schema)
            behind = _query_number(connection, settings + b"set local lock_timeout = '100ms'; " + count)
        except psycopg.errors.LockNotAvailable:
            return  # A locked table, as in a migration, must not keep processes from connecting.
        if behind:
            connection.execute(settings + failover_statement("sequences_advance", schema))


def _query_number(connection: DeadlineConnection, sql: bytes) -> int:
    """Return the number that the last of these statements selects."""
    cursor = connection.execute(sql)
    while cursor.nextset():
        pass
    return int(cursor.fetchall()[0][0])


@contextmanager
def _if_supported() -> Generator[None]:
    """Ignore errors such as a missing SQL function, schema or write privilege in the `with` block.

    The block either checks for a new server, or repairs the store after a switch. Skipping that is safe. A connection
    that lacks the means for it can neither add jobs nor take them away from workers with expired leases.
    """
    try:
        yield
    except psycopg.Error as error:
        if is_connection_lost(error) or (error.sqlstate or "").startswith(_CONTENDED):
            raise
