"""Keep a process within its limit of connections to the store, and close its idle spare connections.

A process has many store objects, and most are idle at any moment. The limit therefore applies to the objects that are in
a transaction. An object that has no connection when its turn comes takes one over from an idle object.

Some connections are kept back, so that nothing waits for something that may be waiting for it:

- A connection that listens for notifications stays with its object.
- Two connections are for a worker's own threads, including the one that listens. Those threads also go first.
- One more is not given to transactions of user code, so that short calls such as `enqueue` always get their turn.
"""

from __future__ import annotations

import os
from contextlib import suppress
from threading import Condition
from typing import Literal, NamedTuple, Protocol, Self
from weakref import WeakSet

from relet.runtime.clock import FAR_FUTURE, FAR_PAST, SECOND
from relet.runtime.threads import Thread
from relet.store.connections.caller import loop_runs_here
from relet.store.db.call_timer import REPLY_TIMEOUT_US, current_timer, steady
from relet.store.db.db_connection import EventLoopDeadlock, NoFreeConnection
from relet.store.postgres.address import Address
from relet.store.postgres.wire import Wire

Use = Literal["worker", "call", "transaction"]
"""Who uses a connection: a worker's own thread, any other call of Relet's, or a transaction of user code."""

NOT_LISTENING = 3
"""How many connections must remain besides those that listen: one for each kind of `Use`."""
TRANSACTION_WAIT_US = 60 * SECOND
"""How long a transaction of user code waits for a connection. A job that waits longer is postponed."""
SPARE_IDLE_US = 5 * SECOND
"""How long a spare connection stays open without being used."""
AFTER_REFUSAL_US = 30 * SECOND
"""How long a process keeps no idle spare connections after the server has refused a connection."""


class Holder(Protocol):
    """An object that holds at most one connection, besides one that only listens."""

    use: Use | None
    last_use: Use | None
    idle_since: int
    is_spare: bool
    listeners: int
    """How many of its connections must stay with it, because it listens for notifications."""

    @property
    def connected(self) -> Wire | None: ...

    def close(self) -> None: ...

    def take_connection_of(self, other: Self) -> None: ...


class _Waiter(NamedTuple):
    holder: Holder
    use: Use


class ConnectionLimit:
    """The connections of one process to one store. A `limit` of 0 means no limit. Thread-safe."""

    def __init__(self, address: Address, limit: int) -> None:
        self.limit = limit
        self._url = address.shown
        self._changed = Condition()
        self._holders: WeakSet[Holder] = WeakSet()
        self._waiters: list[_Waiter] = []
        self._has_worker = False
        self._refused_at = FAR_PAST
        self._is_closing_spares = False

    def begin(self, holder: Holder, use: Use) -> bool:
        """Wait until the holder may use a connection, and return whether it has taken one over. Raises StoreError."""
        with self._changed:
            self._holders.add(holder)
            if self.limit and not holder.listeners:
                self._has_worker |= use == "worker" and self.limit > NOT_LISTENING
                if self._waiters or not self._has_room(use):
                    self._wait(_Waiter(holder, use))
            holder.use = use
            must_take_over = holder.connected is None and 0 < self.limit < self._count_open()
            if must_take_over and (idle := self._idle(use)):
                holder.take_connection_of(idle[0])
                return True
            return False

    def keep_connection(self, holder: Holder) -> bool:
        """Let the holder continue its last use without waiting. Return False if it has no connection any more."""
        with self._changed:
            if holder.connected is not None:
                holder.use = holder.last_use or "call"
            return holder.use is not None

    def end(self, holder: Holder) -> None:
        """Record that the holder's connection is idle."""
        with self._changed:
            holder.last_use, holder.use = holder.use, None
            holder.idle_since = now = steady()
            if self._waiters:
                self._changed.notify_all()
            elif holder.is_spare and not holder.listeners and now < self._refused_at + AFTER_REFUSAL_US:
                holder.close()
            if holder.is_spare and not self._is_closing_spares and holder.connected is not None:
                with suppress(RuntimeError):  # The interpreter is shutting down.
                    Thread(target=self._close_spares_when_idle, name="relet-spares", daemon=True).start()
                    self._is_closing_spares = True

    def allow_listening(self, holder: Holder, connections: int) -> bool:
        """Set these connections aside for a holder that wants to listen, unless too few would be left."""
        with self._changed:
            if self.limit and self._count_listeners() - holder.listeners + connections + NOT_LISTENING > self.limit:
                return False
            holder.listeners = connections
            for idle in self._idle("worker")[: max(0, self._count_open() - self.limit) if self.limit else 0]:
                idle.close()
            return True

    def record_refusal(self) -> bool:
        """Close the idle spare connections, because the server may have none left. Return whether there were any."""
        with self._changed:
            self._refused_at = steady()
            spares = self._idle_spares()
            for spare in spares:
                spare.close()
            return bool(spares)

    def forget(self, holder: Holder) -> None:
        """Stop tracking a holder whose owner is closing it, so that its connection is not taken meanwhile."""
        with self._changed:
            self._holders.discard(holder)
            holder.listeners = 0
            holder.close()
            self._changed.notify_all()

    def _wait(self, waiter: _Waiter) -> None:
        if waiter.use == "transaction" and loop_runs_here():
            # The loop must not queue either. A coroutine ahead of it would take the connection, and need the loop to end.
            if self._has_room(waiter.use):
                return
            raise EventLoopDeadlock(
                f"All connections that max_connections = {self.limit} allows for transactions are in use, and waiting "
                "for one would block the event loop. Nothing was written. Open the transaction with `async with`."
            )
        began_at = steady()
        timeout_us = current_timer().left_us(TRANSACTION_WAIT_US if waiter.use == "transaction" else REPLY_TIMEOUT_US)
        self._waiters.insert(0 if waiter.use == "worker" else len(self._waiters), waiter)
        try:
            if not self._changed.wait_for(lambda: self._next_waiter() is waiter, timeout_us / SECOND):
                raise NoFreeConnection(
                    f"PostgreSQL store {self._url}: no connection became free within "
                    f"{(steady() - began_at) / SECOND:.1f} s, and max_connections = {self.limit} allows this process no "
                    "more. Nothing was written. Raise max_connections, or keep transactions shorter."
                )
        finally:
            self._waiters.remove(waiter)
            self._changed.notify_all()

    def _next_waiter(self) -> _Waiter | None:
        uses: set[Use] = {waiter.use for waiter in self._waiters}
        has_room = {use: self._has_room(use) for use in uses}
        return next((waiter for waiter in self._waiters if has_room[waiter.use]), None)

    def _has_room(self, use: Use) -> bool:
        listeners = self._count_listeners()
        uses = [holder.use for holder in self._holders if holder.use and not holder.listeners]
        if len(uses) + listeners >= self.limit:
            return False
        shared = self.limit - (max(2, listeners + 1) if self._has_worker else listeners)
        if use != "worker" and len(uses) - uses.count("worker") >= shared:
            return False
        return use != "transaction" or uses.count("transaction") < shared - 1

    def _count_listeners(self) -> int:
        return sum(holder.listeners for holder in self._holders)

    def _count_open(self) -> int:
        return sum(holder.listeners or bool(holder.use or holder.connected) for holder in self._holders)

    def _idle(self, use: Use) -> list[Holder]:
        """Return the holders of idle connections. Those that have served the same use come first, and a worker's last."""
        idle = [holder for holder in self._holders if holder.connected and not (holder.use or holder.listeners)]
        return sorted(idle, key=lambda holder: (holder.last_use == "worker", holder.last_use != use, holder.idle_since))

    def _idle_spares(self) -> list[Holder]:
        return [holder for holder in self._idle("call") if holder.is_spare]

    def _close_spares_when_idle(self) -> None:
        with self._changed:
            while (wait_us := self._close_due_spares()) < FAR_FUTURE:
                self._changed.wait(wait_us / SECOND)
            self._is_closing_spares = False

    def _close_due_spares(self) -> int:
        """Close the spare connections that have been idle for too long. Return the time until the next one is due."""
        now = steady()
        for spare in self._idle_spares():
            if now >= spare.idle_since + SPARE_IDLE_US:
                spare.close()
        open_spares = [
            holder for holder in self._holders if holder.is_spare and holder.connected and not holder.listeners
        ]
        return min(
            (SPARE_IDLE_US - (0 if one.use else now - one.idle_since) for one in open_spares), default=FAR_FUTURE
        )


def connection_limit(address: Address, limit: int) -> ConnectionLimit:
    """Return this process's `ConnectionLimit` for a store. A forked child has its own."""
    key = (address, limit, os.getpid())
    return _LIMITS.get(key) or _LIMITS.setdefault(key, ConnectionLimit(address, limit))


_LIMITS: dict[tuple[Address, int, int], ConnectionLimit] = {}
"""The limit belongs to the process, however many apps it has."""
