"""Run a store method, and start a competing action on another connection before a chosen statement of that method.

The action runs in its own thread. The method continues when the action has finished or is waiting for a lock. The
action always finishes once the method has committed.
"""

from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from threading import Thread
from typing import Any

from relet.clock import SystemClock
from relet.store.db.db_connection import Params, Row, Tx
from relet.store.jobs.control import ControlMethods
from relet.store.port.store import Store
from tests.store.beds import PostgresBed

_WAITS = "select 1 from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"
"""Finds sessions that wait for a lock. Only the competing action can be one, as the method is between statements."""


class CompetingAction:
    """A competing action that runs once, on another connection and in its own thread."""

    def __init__(self, bed: PostgresBed, store: Store, act: Callable[[Store], object]) -> None:
        self._bed = bed
        self._thread = Thread(target=self._run, args=(act, store))
        self.result: object = None
        self.error: BaseException | None = None
        self.waited = False
        """Whether the action had to wait for a lock held by the method under test."""

    def _run(self, act: Callable[[Store], object], store: Store) -> None:
        try:
            self.result = act(store)
        except Exception as error:
            self.error = error

    def start(self) -> None:
        """Start the action, and return when it has finished or is waiting for a lock."""
        self._thread.start()
        while self._thread.is_alive() and not self.waited:
            self._thread.join(0.002)
            self.waited = self._thread.is_alive() and bool(self._bed.rows(_WAITS))

    def finish(self) -> None:
        """Wait for the action to finish, and re-raise its error if it failed."""
        self._thread.join()
        if self.error is not None:
            raise self.error


class _Tx:
    """A transaction wrapper that can start the competing action before each statement."""

    def __init__(self, inner: Tx, db: "Interleaved") -> None:
        self._inner = inner
        self._db = db

    def all(self, name: str, **params: Any) -> list[Row]:
        self._db.step(name)
        return self._inner.all(name, **params)

    def run(self, name: str, **params: Any) -> int:
        self._db.step(name)
        return self._inner.run(name, **params)

    def many(self, name: str, rows: Sequence[Params]) -> None:
        self.counts(name, rows)  # Take the locks now, so that the competing action can meet them.

    def counts(self, name: str, rows: Sequence[Params]) -> list[int]:
        self._db.step(name)
        return self._inner.counts(name, rows)

    def each(self, name: str, rows: Sequence[Params]) -> list[Row]:
        self._db.step(name)
        return self._inner.each(name, rows)

    def would_block(self, name: str, **params: Any) -> bool:
        self._db.step(name)
        return self._inner.would_block(name, **params)

    @property
    def connection(self) -> Any:
        return self._inner.connection


class Interleaved:
    """A wrapper for a store's database connection that starts `other` before statement number `at`.

    If `at` equals the number of statements, the action starts just before the commit.
    """

    def __init__(self, store: Store, other: CompetingAction, at: int) -> None:
        self._db: Any = store._db  # type: ignore[attr-defined]
        self._other = other
        self._at = at
        self.url = self._db.url
        self.in_long_transaction = False
        self.statements: list[str] = []
        """The names of the statements that have run."""
        self.happened = False

    def step(self, name: str) -> None:
        """Record a statement, and first start the competing action if it is due."""
        self._happen(len(self.statements) == self._at)
        self.statements.append(name)

    def _happen(self, now: bool) -> None:
        if now and not self.happened:
            self.happened = True
            self._other.start()

    @contextmanager
    def write(self) -> Generator[_Tx]:
        with self._db.write() as tx:
            yield _Tx(tx, self)
            self._happen(len(self.statements) == self._at)

    @contextmanager
    def read(self) -> Generator[_Tx]:
        with self._db.read() as tx:
            yield _Tx(tx, self)

    def close(self) -> None:
        """Do nothing, because the store owns the connection."""


class Operator(ControlMethods):
    """The store's job control methods (such as cancel), running on the wrapped connection."""

    def __init__(self, db: Interleaved, store: Store) -> None:
        self._db = db
        self.insights = store.insights
        self.real_clock = SystemClock()


Method = Callable[[Operator], object]


def interleave(
    bed: PostgresBed, mine: Store, method: Method, theirs: Store, act: Callable[[Store], object], at: int
) -> tuple[object, CompetingAction, bool]:
    """Run `method`, and start `act` on the store `theirs` before the method's statement number `at`.

    Return the method's result, the competing action, and whether that statement was reached.
    """
    other = CompetingAction(bed, theirs, act)
    db = Interleaved(mine, other, at)
    try:
        answer = method(Operator(db, mine))
    finally:
        if db.happened:
            other.finish()
    return answer, other, db.happened
