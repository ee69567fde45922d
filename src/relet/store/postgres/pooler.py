"""A pooler between us and the server: whether the server's connection stays ours between two transactions.

In session mode it does, and all is as without a pooler. In transaction mode it does not, and nothing may be left on it. The
pooler itself does not say which it is. So it is tried: only a connection that stays is told what happens while it is idle."""

from __future__ import annotations

from contextlib import closing, suppress

import psycopg

from relet.runtime.clock import MS, SECOND, SystemClock, pause, secret
from relet.store.postgres.address import Address
from relet.store.postgres.connection import DeadlineConnection

PATIENCE_US = SECOND
"""How long another connection, and then the notification, are waited for."""
SWEEPS = 20
"""So often it is tried to come back to the server's connection that was told to listen."""

_CLOCK = SystemClock()


def stays(address: Address, connection: DeadlineConnection) -> bool:
    """Whether the server's connection behind this one is ours for good. False also if that cannot be found out."""
    with suppress(psycopg.Error), closing(DeadlineConnection.connect(address.conninfo, autocommit=True)) as other:
        other.deadline_us = PATIENCE_US  # where each client keeps a connection, there may be none left for this one
        mine = _server_process(connection)
        if _server_process(other) == mine:
            return False  # it was given to somebody else
        return _hears(connection, other, mine)
    return False


def _server_process(connection: DeadlineConnection, first: str = "") -> int:
    """The server's process behind a connection just now, and behind this statement."""
    cursor = connection.execute(f"{first}select pg_backend_pid()".encode())
    while cursor.nextset():
        pass
    return int((cursor.fetchone() or (0,))[0])


def _hears(connection: DeadlineConnection, other: DeadlineConnection, mine: int) -> bool:
    """Whether a notification of another connection reaches this one while it is idle."""
    word, heard = secret(9), list[str]()
    connection.add_notify_handler(hear := lambda notify: heard.append(notify.payload))
    listening = _server_process(connection, "listen relet_probe; ")
    try:
        if listening != mine:
            return False
        other.execute(f"notify relet_probe, '{word}'".encode())
        until = _CLOCK.steady() + PATIENCE_US
        while word not in heard and _CLOCK.steady() < until:
            pause(MS)
            connection.pgconn.consume_input()
            while note := connection.pgconn.notifies():
                heard.append(note.extra.decode())
        return word in heard
    finally:
        connection.remove_notify_handler(hear)
        for _ in range(SWEEPS):
            if _server_process(connection, "unlisten relet_probe; ") == listening:
                break
