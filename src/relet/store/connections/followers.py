"""Group commit: while one thread writes, the others sleep at their tickets and not at the connection's lock.

At the lock each would have to take its turn only to find its answer, and whoever came by meanwhile would commit alone. Waking
is a hint: who is not woken goes to the lock after a while, and only the lock decides who writes.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from threading import Lock, get_ident

from relet.store.connections.writing import Ticket


class Followers:
    """Those who wait for the thread that writes a line."""

    def __init__(self) -> None:
        self._leader: tuple[Ticket, int] | None = None
        """Who writes, or is about to: ticket and thread."""
        self._asleep: deque[Ticket] = deque()

    def follow(self, ticket: Ticket, seconds: float) -> None:
        """Return when the ticket is settled or the caller is to write, or when nobody has woken it for so long."""
        while not ticket.settled:
            if (leader := self._leader) is None:
                leader = self._leader = ticket, get_ident()
            if leader[1] == get_ident() or not self._sleep(ticket, seconds):
                return

    def _sleep(self, ticket: Ticket, seconds: float) -> bool:
        waiter = Lock()
        waiter.acquire()
        ticket.waiter = waiter
        self._asleep.append(ticket)
        try:  # looked at once more: a leader that has ended before this line has not seen the ticket
            return self._leader is None or ticket.settled or waiter.acquire(timeout=seconds)
        finally:
            ticket.waiter = None

    def hand_over(self, ticket: Ticket) -> None:
        """Its caller leaves, for whatever reason. If nobody writes then, the one who has slept longest is woken."""
        if (leader := self._leader) is not None and leader[0] is ticket:
            self._leader = None
        with suppress(IndexError):  # another thread has taken the last one
            while self._asleep and self._leader is None and not self._asleep.popleft().wake():
                pass
