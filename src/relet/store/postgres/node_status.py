"""Report the hosts of a PostgreSQL URL as nodes: the primary, its standbys, and whether commits can be confirmed."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import Any

import psycopg

from relet.runtime.clock import SystemClock
from relet.runtime.threads import ThreadPoolExecutor
from relet.store.port.nodes import NodeRole, NodeRow, NodeStatusReport
from relet.store.postgres.address import Address
from relet.store.postgres.connection import DeadlineConnection, is_connection_lost, probe
from relet.store.postgres.hosts import failover_statement, failure_reason, timeline_of

_CLOCK = SystemClock()
_COUNTED = re.compile(r"\s*(?:first|any)?\s*(\d+)\s*\((.*)\)\s*")
_NAME = re.compile(r'"((?:[^"]|"")*)"|([^\s,]+)')


@dataclass(slots=True)
class _Server:
    """The status that one host reported."""

    host: str
    error: str = ""
    clock_offset_us: int | None = None
    version: str = ""
    standby: bool = False
    read_only: bool = False
    position: int | None = None
    timeline: int | None = None
    streaming: bool = False
    slot: str | None = None
    standby_names: str = ""
    """The host's `synchronous_standby_names`, if its commits wait for those standbys."""
    connected: Sequence[str] = ()
    synchronous_slots: Sequence[str] = ()


def query_hosts(url: str) -> NodeStatusReport:
    """Query all hosts in parallel and return their status. Raises SettingsError for an invalid URL."""
    addresses = Address.parse(url).servers()
    with ThreadPoolExecutor(len(addresses), "relet-survey") as threads:
        servers = list(threads.map(_query_host, addresses))
    primaries = [server for server in servers if not server.error and not server.standby]
    primary = max(primaries, key=lambda server: server.timeline or 0, default=None)
    nodes = tuple(_node_row(number, server, primary) for number, server in enumerate(servers, 1))
    if primary is None:
        advice = "If no failover is under way, check the servers and their manager: patronictl list."
        return NodeStatusReport("postgresql", nodes, "no host is a primary", advice=(advice,))
    needed, confirming = confirmations(primary.standby_names, primary.connected)
    obstacle = "the primary is read-only" if primary.read_only else ""
    if confirming < needed:
        obstacle = "commits wait for a synchronous standby that is not connected"
    standbys = min(len(primary.connected), sum(server.streaming for server in servers))
    # Compute how many more servers may fail.
    # Enough standbys must remain to confirm commits, and a majority of all hosts must remain to elect a new primary.
    may_fail = max(0, standbys - max(needed, len(servers) // 2)) if needed and not obstacle else 0
    return NodeStatusReport("postgresql", nodes, obstacle, may_fail, primary.position, tuple(_advice(nodes, needed)))


def confirmations(standby_names: str, connected: Sequence[str]) -> tuple[int, int]:
    """Return how many standbys `synchronous_standby_names` requires, and how many eligible ones are connected."""
    counted = _COUNTED.fullmatch(standby_names.lower())
    names = {
        quoted.replace('""', '"') or bare
        for quoted, bare in _NAME.findall(counted[2] if counted else standby_names.lower())
    }
    needed = int(counted[1]) if counted else min(1, len(names))
    return needed, sum("*" in names or name.lower() in names for name in connected)


def _query_host(address: Address) -> _Server:
    server = _Server(address.host)
    try:
        with closing(probe(address, "any")) as connection:
            _read_status(connection, server)
    except psycopg.Error as error:
        # Report the host as down only if it is unreachable, not if it merely hides its replication state.
        if is_connection_lost(error) or not server.version:
            return _Server(address.host, failure_reason(error))
    return server


def _read_status(connection: DeadlineConnection, server: _Server) -> None:
    def row(name: str) -> tuple[Any, ...]:
        return connection.execute(failover_statement(name)).fetchall()[0]

    sent = _CLOCK.now()
    now, server.standby, server.read_only, server.version = row("server_facts")
    # Do not mistake network latency for a clock offset.
    # The offset is 0 if the server's time lies between the start and the end of the query.
    # Otherwise it is the distance to the nearer of those two times.
    server.clock_offset_us = now - min(max(now, sent), _CLOCK.now())
    if server.standby:
        server.position, server.streaming, server.timeline, server.slot = row("standby_facts")
    else:
        server.timeline = timeline_of(connection) or None
        server.position, server.standby_names, server.connected, server.synchronous_slots = row("primary_facts")


def _node_row(number: int, server: _Server, primary: _Server | None) -> NodeRow:
    role, problem = _role_and_problem(server, primary)
    return NodeRow(
        number,
        server.host,
        role,
        position=server.position,
        timeline=server.timeline,
        synchronous=server.slot in primary.synchronous_slots if primary and server.slot else None,
        clock_offset_us=server.clock_offset_us,
        version=server.version,
        problem=problem,
    )


def _role_and_problem(server: _Server, primary: _Server | None) -> tuple[NodeRole, str]:
    if server.error:
        return "down", server.error
    if server.standby or primary is None:
        return "follower", "" if server.streaming else "it does not stream from a primary"
    # This host accepts writes. It is either the primary under a second address, such as a pooler's, or an old primary.
    # An old primary has a different timeline, the number that PostgreSQL increases at each failover.
    if server.timeline == primary.timeline:
        return "leader", ""
    return "stale", "a deposed primary that still runs"


def _advice(nodes: Sequence[NodeRow], needed: int) -> Iterator[str]:
    for node in nodes:
        if node.role == "stale":
            yield f"Stop PostgreSQL on {node.address}, or start its Patroni again: other programs may still write to it."
    if len(nodes) > 1 and not needed:
        yield "Replication is asynchronous: a failover can lose acknowledged jobs. Turn synchronous mode on."
