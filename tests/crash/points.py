"""Crash points, at which a process signals itself before, during or after a store method.

    turn:after:claim:kill        after a claim transaction returned jobs, before the worker sees them
    turn:inside:success:kill     in the transaction that records a success, before its commit (on PostgreSQL this
                                 is one statement, so after it is sent and before its reply is read)
    turn:before:retry:term       before a retry is recorded, the process sends itself SIGTERM and continues

Relet itself has no hooks for this. The test worker wraps each store that it opens.
"""

import os
import signal
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from relet import State
from relet.job.outcome import Ended
from relet.store.port.store import Store

_SIGNALS = {"kill": signal.SIGKILL, "term": signal.SIGTERM, "stop": signal.SIGSTOP}

_SETTLES: dict[str, Callable[[Any], bool]] = {
    "success": lambda settle: settle.to is State.SUCCEEDED,
    "retry": lambda settle: settle.to is State.SCHEDULED and settle.ended is Ended.FAILURE,
    "snooze": lambda settle: settle.ended is Ended.SNOOZE,
    "dead": lambda settle: settle.to is State.DEAD,
    "cancel": lambda settle: settle.to is State.CANCELLED,
    "release": lambda settle: settle.to is State.READY,
}


@dataclass
class CrashPoint:
    """A crash point, which triggers at most once."""

    verb: str
    when: str
    about: str = ""
    action: str = "kill"
    crossed: bool = False

    @classmethod
    def parse(cls, text: str) -> "CrashPoint":
        """Parse `method:when:about:action`. The last two parts are optional."""
        return cls(*text.split(":"))

    def meets(self, args: tuple[Any, ...], answer: Any = None) -> bool:
        """Return whether this store call should trigger the crash point."""
        if self.crossed:
            return False
        if self.about == "claim":
            return bool(answer.claims) if answer is not None else args[3] is not None
        if self.about == "found":
            return bool(answer) if answer is not None else True
        return not self.about or any(map(_SETTLES[self.about], args[1]))

    def cross(self) -> None:
        """Trigger the crash point by sending its signal to this process."""
        self.crossed = True
        os.kill(os.getpid(), _SIGNALS[self.action])


class CrashingStore:
    """A store wrapper that signals its own process at a crash point."""

    def __init__(self, store: Store, point: CrashPoint) -> None:
        self._store = store
        self._point = point
        self._armed = False
        _watch_commits(store, self._committing)

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._store, name)
        point = self._point
        if name == "begin_effects" and point.verb == "effects":
            return lambda *args: _CrashingEffects(found(*args), self)
        return (lambda *args: self.call(found, args)) if name == point.verb else found

    def call(self, verb: Callable[..., Any], args: tuple[Any, ...]) -> Any:
        """Call the store method, and trigger the crash point if the call matches."""
        point = self._point
        if point.when == "before" and point.meets(args):
            point.cross()
        self._armed = point.when == "inside" and point.meets(args)
        try:
            answer = verb(*args)
        finally:
            self._armed = False
        if point.when == "after" and point.meets(args, answer):
            point.cross()
        return answer

    def _committing(self) -> None:
        if self._armed:
            self._point.cross()


class _CrashingEffects:
    """A wrapper for a task's transaction that triggers the crash point while the job is settled."""

    def __init__(self, effects: Any, dying: CrashingStore) -> None:
        self._effects = effects
        self._dying = dying

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._effects, name)
        return (lambda *args: self._dying.call(found, args)) if name == "settle" else found


def _watch_commits(store: Any, committing: Callable[[], None]) -> None:
    """Call `committing` whenever this store is about to commit a transaction."""
    db = store._db
    if hasattr(db, "driver"):
        db._driver = _WatchedDriver(db.driver, committing)
        return
    connect = db._connect
    db._connect = lambda: _watched_wire(connect(), committing)
    _watched_wire(db.wire, committing)


class _WatchedDriver:
    def __init__(self, driver: Any, committing: Callable[[], None]) -> None:
        self._driver = driver
        self._committing = committing

    def __getattr__(self, name: str) -> Any:
        return getattr(self._driver, name)

    def execute(self, sql: str, values: Any = ()) -> Any:
        if sql == "commit":
            self._committing()
        return self._driver.execute(sql, values)


def _watched_wire(wire: Any, committing: Callable[[], None]) -> Any:
    command, alone, send = wire.command, wire.execute_autocommit, wire._send

    def watched_command(sql: bytes) -> None:
        if sql.endswith(b"commit"):
            committing()
        command(sql)

    def watched_alone(statement: Any, values: Any) -> Any:
        def sent(*args: Any) -> None:
            send(*args)
            while wire.connection.pgconn.flush():
                pass
            committing()

        wire._send = sent
        try:
            return alone(statement, values)
        finally:
            del wire._send

    wire.command, wire.execute_autocommit = watched_command, watched_alone
    return wire
