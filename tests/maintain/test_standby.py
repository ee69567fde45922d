"""Test how workers acquire and hand over a seat, the active role among standby workers."""

from collections.abc import Iterator
from contextlib import closing

import pytest

from relet.clock import ManualClock
from relet.maintain.standby import AcquireSeat
from relet.store.open import open_store
from relet.store.port.store import Store
from tests.store.helpers import Worker

SEAT = "billing"


class Candidate:
    """A worker and its `AcquireSeat` maintenance task."""

    def __init__(self, store: Store, name: str, rank: int = 0, *, returns: bool = False) -> None:
        self.worker = Worker(store, name, seat=SEAT, rank=rank)
        self.leaving = False
        self.changes: list[bool] = []
        self.events: list[str] = []
        self._store = store
        self._task = AcquireSeat(
            SEAT,
            rank,
            lambda: self.worker.id,
            lambda: self.leaving,
            lambda _, seated: self.changes.append(seated),
            lambda event, **_: self.events.append(event),
            failback=returns,
        )

    def poll(self) -> list[bool]:
        """Run the maintenance task once, and return all changes so far: True for becoming active, False for standby."""
        self._task.run(self._store)
        return self.changes


@pytest.fixture
def store() -> Iterator[Store]:
    with closing(open_store("sqlite:///:memory:", clock=ManualClock())) as store:
        yield store


def test_first_worker_becomes_active_and_the_second_stays_on_standby(store: Store) -> None:
    first, second = Candidate(store, "a"), Candidate(store, "b")
    assert (first.poll(), second.poll(), first.poll(), second.poll()) == ([True], [], [True], [])
    assert (first.events, second.events) == (["seat.taken"], ["seat.standby"])


def test_stopping_worker_hands_the_active_role_to_a_standby_immediately(store: Store) -> None:
    first, second = Candidate(store, "a"), Candidate(store, "b")
    first.poll()
    first.leaving = True
    assert first.poll() == [True, False]
    assert second.poll() == [True]
    assert first.poll() == [True, False], "and does not take it again"


def test_standby_worker_promoted_by_an_operator_becomes_active_and_stays_active(store: Store) -> None:
    first, second, third = Candidate(store, "a"), Candidate(store, "b", 1), Candidate(store, "c", 2)
    first.poll()
    assert store.promise_seat(SEAT, third.worker.id)
    assert first.poll() == [True, False]
    assert (second.poll(), first.poll(), third.poll()) == ([], [True, False], [True])
    assert first.poll() == [True, False], "a person decides, unless its settings say otherwise"


def test_old_worker_takes_over_again_if_the_promoted_standby_never_responds(store: Store) -> None:
    """The lease of the unresponsive worker may stay valid for a long time."""
    first, second = Candidate(store, "a"), Candidate(store, "b")
    first.poll()
    assert store.promise_seat(SEAT, second.worker.id)
    counts = [len(first.poll()) for _ in range(33)]
    assert counts == [*[2] * 32, 3]
    assert (second.poll(), first.poll()) == ([], [True, False, True])


def test_primary_worker_with_failback_enabled_takes_over_from_the_active_backup_worker(store: Store) -> None:
    backup = Candidate(store, "backup", 1)
    counts = [len(backup.poll()) for _ in range(21)]
    assert counts == [*[0] * 20, 1], "all of them may be starting just now"
    primary = Candidate(store, "primary", 0, returns=True)
    assert primary.poll() == []
    assert (backup.poll(), primary.poll()) == ([True, False], [True])
    assert backup.poll() == [True, False]


def test_standby_worker_lets_a_higher_priority_standby_take_over_first(store: Store) -> None:
    first, backup = Candidate(store, "a"), Candidate(store, "backup", 1)
    first.poll()
    relief = Candidate(store, "relief")
    first.leaving = True
    first.poll()
    assert (backup.poll(), relief.poll()) == ([], [True])
    backup.poll()
    relief.leaving = True
    relief.poll()
    Candidate(store, "stuck")
    counts = [len(backup.poll()) for _ in range(5)]
    assert counts == [0, 0, 0, 1, 1]


def test_returning_primary_worker_does_not_interrupt_the_promotion_of_a_standby(store: Store) -> None:
    active, promoted = Candidate(store, "a", 1), Candidate(store, "b", 2)
    store.take_seat(SEAT, active.worker.id)
    active.poll()
    primary = Candidate(store, "primary", 0, returns=True)
    assert store.promise_seat(SEAT, promoted.worker.id)
    assert (primary.poll(), active.poll(), primary.poll(), promoted.poll()) == ([], [True, False], [], [True])
