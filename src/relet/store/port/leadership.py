"""The status of an active/standby group, in which one worker claims jobs and the others wait to take over.

The active role is called the group's "seat". The seat needs no lease of its own: a worker keeps it until the worker
steps down, exits or is declared dead.
"""

from __future__ import annotations

import msgspec


class Seat(msgspec.Struct, frozen=True):
    """The status of an active/standby group of workers: which worker is active, and which one is to follow it."""

    term: int = 0
    """How many times the active worker of this active/standby group has changed. 0 if no worker has been active yet."""
    since: int = 0
    holder: bytes | None = None
    """The session id of the one worker in the active/standby group that may claim jobs, or None if there is none."""
    worker: str = ""
    """The name of the one worker in the active/standby group that may claim jobs."""
    rank: int = 0
    lapsed: bool = False
    """True if the active worker's lease has expired, so that it is presumed dead.

    A standby worker can take over as soon as the dead worker's jobs have been taken back.
    """
    heir: bytes | None = None
    """The session id of the standby worker that has been chosen to become active next.

    As long as that worker is alive, no other can become active.
    """
    best: int | None = None
    """The lowest `seat_rank` setting among the live standby workers. A worker with this rank should become active next.

    It is set only while no worker is active.
    """
