"""Store methods for active/standby groups, in which one worker claims jobs and the others wait to take over.

The active role is called the group's "seat". The seat needs no lease of its own: a worker keeps it until the worker
steps down, exits or is declared dead.

The rules for all store methods are in `store.py`.
"""

from __future__ import annotations

from typing import Protocol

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


class LeadershipPort(Protocol):
    """Store methods that decide which of several standby workers is the active one."""

    def seat(self, name: str) -> Seat:
        """Return which worker is active in the named active/standby group, and which one is chosen to follow it."""
        ...

    def take_seat(self, name: str, session_id: bytes) -> bool:
        """Make this worker the active one in its active/standby group, so that it may claim jobs from now on.

        Returns False if another worker is active, or has been chosen to become active next. A worker on standby cannot
        claim jobs, but can still save the outcomes of jobs that it is running.
        """
        ...

    def leave_seat(self, name: str, session_id: bytes) -> None:
        """Make this worker give up the active role in its active/standby group.

        It finishes its running jobs, but claims no more. Even a claim request that it has already sent gets no jobs.
        """
        ...

    def promise_seat(self, name: str, session_id: bytes) -> bool:
        """Request that the active worker of the failover group `name` hands over to this standby worker.

        Returns False if this worker is not alive, is shutting down, or is already active.
        """
        ...
