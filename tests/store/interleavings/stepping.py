"""Pause a store method before any of its statements, and run competing actions on other connections at that point.

Each action runs in its own thread until it finishes or waits for a lock. The method then continues, and a waiting
action finishes when it gets its lock.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from threading import Event, Thread
from typing import Any, NamedTuple

from relet.store.port.store import Store
from relet.store.sqlite.driver import ERRORS, is_busy
from tests.store.beds import Bed, PostgresBed

Act = Callable[[Store], object]
ErrorTypes = tuple[type[Exception], ...]


class CompetingAction(ABC):
    """A competing action that runs on another connection, in its own thread."""

    def __init__(self, store: Store, act: Act) -> None:
        self._store = store
        self._act = act
        self._thread = Thread(target=self._run, daemon=True)
        self.result: object = None

    def start(self) -> None:
        """Start the action, and return when it has finished or is waiting for a lock."""
        self._thread.start()
        self._thread.join(0.001)
        while self._thread.is_alive() and not self._waits():
            self._thread.join(0.001)

    def finish(self, expected: ErrorTypes = ()) -> None:
        """Wait for the action to finish, and raise its exception unless that is `expected`."""
        self._thread.join(30)
        assert not self._thread.is_alive(), "the action is still blocked after all locks were released"
        if isinstance(self.result, Exception) and not isinstance(self.result, expected):
            raise self.result

    def _run(self) -> None:
        self.result = attempt(self._act, self._store, (Exception,))

    @abstractmethod
    def _waits(self) -> bool: ...


def attempt(act: Act, store: Store, expected: ErrorTypes) -> object:
    """Run the action, and return its result or the `expected` exception that it raised."""
    try:
        return act(store)
    except expected as error:
        return error


class PostgresCompetingAction(CompetingAction):
    """A competing action on PostgreSQL, where the server reports whether the action is waiting for a lock."""

    def __init__(self, bed: PostgresBed, store: Store, act: Act) -> None:
        super().__init__(store, act)
        self._bed = bed
        self._pid = bed.pid_of(store)

    def _waits(self) -> bool:
        return self._bed.all_rows([f"select cardinality(pg_blocking_pids({self._pid}))"]) != [[(0,)]]


class SqliteCompetingAction(CompetingAction):
    """A competing action on SQLite, which counts as waiting once it has failed to get the write lock."""

    def __init__(self, store: Store, act: Act) -> None:
        super().__init__(store, act)
        self._busy = Event()
        db: Any = store._db  # type: ignore[attr-defined]  # these tests hook into the connection
        db._begin = self._begin

    def _begin(self, driver: Any, begin: str) -> None:
        while True:
            try:
                driver.execute(begin)
                return
            except ERRORS as error:
                if not is_busy(error):
                    raise
                self._busy.set()
                Event().wait(0.0005)

    def _waits(self) -> bool:
        return self._busy.is_set()


def other(bed: Bed, store: Store, act: Act) -> CompetingAction:
    """Create a competing action for the engine of `bed`."""
    return (
        PostgresCompetingAction(bed, store, act) if isinstance(bed, PostgresBed) else SqliteCompetingAction(store, act)
    )


class Stepper:
    """Record the statements of a store's connection, and run a callback before a chosen statement."""

    def __init__(self, store: Store) -> None:
        self._happenings: dict[int, Callable[[], None]] = {}
        self.statements: list[str] = []
        """The names of the statements that have run, including "begin" and "commit"."""
        self._inside = False
        db: Any = store._db  # type: ignore[attr-defined]  # these tests hook into the connection
        for name in ("write", "read", "single_write"):
            if hasattr(db, name):
                setattr(db, name, self._watched(getattr(db, name)))

    def reset(self) -> None:
        """Clear the recorded statements and the callbacks."""
        self._happenings, self.statements = {}, []

    def at(self, place: int, happening: Callable[[], None]) -> None:
        """Call `happening` before the statement with the number `place`."""
        self._happenings[place] = happening

    def _watched(self, begin: Callable[..., Any]) -> Callable[..., Any]:
        @contextmanager
        def transaction(*args: Any) -> Iterator[Any]:
            self._step("begin")
            with begin(*args) as tx:
                for name in ("all", "run", "counts", "each", "execute"):
                    if hasattr(tx, name):
                        setattr(tx, name, self._stepping(getattr(tx, name)))
                tx.many = tx.counts  # Other connections can also act between the statements of one round trip.
                if hasattr(tx, "together"):
                    tx.together = partial(self._one_by_one, tx)
                yield tx
                self._step("commit")

        return transaction

    def _one_by_one(self, tx: Any, statements: Sequence[Any]) -> list[Any]:
        """Run the statements of one round trip separately, because other connections can also act between those."""
        if len(statements) == 1 or not tx.is_autocommit:
            return [tx.execute(*statement) for statement in statements]
        with tx.connection.transaction():
            results = [tx.execute(*statement) for statement in statements]
            self._step("commit")
            return results

    def _stepping(self, run: Callable[..., Any]) -> Callable[..., Any]:
        def stepped(statement: Any, *args: Any, **params: Any) -> Any:
            if self._inside:  # One statement method may call another. Count only the outer call.
                return run(statement, *args, **params)
            self._step(statement if isinstance(statement, str) else statement.name.decode())
            self._inside = True
            try:
                return run(statement, *args, **params)
            finally:
                self._inside = False

        return stepped

    def _step(self, name: str) -> None:
        place = len(self.statements)
        self.statements.append(name)
        happening = self._happenings.pop(place, None)
        if happening is not None:
            happening()


class Interruption(NamedTuple):
    """An action, the connection to run it on, and the number of the statement before which it starts."""

    place: int
    store: Store
    act: Act


def interleave(
    bed: Bed,
    stepper: Stepper,
    mine: Store,
    method: Act,
    interruptions: Sequence[Interruption],
    expected: ErrorTypes = (),
) -> list[object] | None:
    """Run `method` on `mine` with the given interruptions.

    Return the method's result followed by those of the actions, or None if the method has too few statements to reach
    every interruption. An `expected` exception counts as a result, and any other is raised.
    """
    stepper.reset()
    others = [other(bed, happening.store, happening.act) for happening in interruptions]
    started: list[CompetingAction] = []

    def start(place: int) -> None:
        for happening, one in zip(interruptions, others, strict=True):
            if happening.place == place:
                started.append(one)
                one.start()

    for place in {happening.place for happening in interruptions}:
        stepper.at(place, partial(start, place))
    try:
        answer = attempt(method, mine, expected)
    finally:
        stepper.reset()
        for one in started:
            one.finish(expected)
    return [answer, *(one.result for one in others)] if len(started) == len(others) else None
