"""A seat is the active role among standby workers. Of the workers that name the same seat, only one claims jobs."""

import pytest

from relet.clock import SECOND
from relet.job.outcome import Ended
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.helpers import LEASE_US, Worker, put_new

SEAT = "billing"


def active_and_standby(store: Store, other: Store) -> tuple[Worker, Worker]:
    """Return an active worker, which holds the seat, and a standby worker."""
    first, second = Worker(store, "first", seat=SEAT), Worker(other, "second", seat=SEAT, rank=1)
    assert store.take_seat(SEAT, first.id)
    return first, second


def test_standby_worker_claims_nothing_until_active(store: Store) -> None:
    worker = Worker(store, seat=SEAT)
    put_new(store)
    answer = worker.turn(request=worker.want())
    assert (answer.live, answer.claims) == (True, ())
    assert store.take_seat(SEAT, worker.id)
    assert len(worker.claim()) == 1


def test_standby_worker_cannot_become_active_until_the_active_worker_steps_down(store: Store, other: Store) -> None:
    first, second = active_and_standby(store, other)
    assert not other.take_seat(SEAT, second.id)
    seat = other.seat(SEAT)
    assert (seat.term, seat.holder, seat.worker, seat.lapsed) == (1, first.id, "first", False)
    store.leave_seat(SEAT, first.id)
    assert other.seat(SEAT).holder is None
    assert other.take_seat(SEAT, second.id)
    assert (other.seat(SEAT).term, other.seat(SEAT).rank) == (2, 1)


def test_worker_demoted_to_standby_finishes_its_jobs_but_claims_no_more(store: Store, other: Store) -> None:
    first, second = active_and_standby(store, other)
    put_new(store)
    claim = first.take()
    put_new(store)
    store.leave_seat(SEAT, first.id)
    assert first.claim() == ()
    assert first.end(claim, Ended.SUCCESS) == "accepted"
    assert other.take_seat(SEAT, second.id)
    assert len(second.claim()) == 1


def test_standby_worker_can_take_over_when_the_active_worker_exits(store: Store, other: Store) -> None:
    first, second = active_and_standby(store, other)
    store.end_session(first.id, "drained")
    assert other.take_seat(SEAT, second.id)


def test_standby_takes_over_only_after_the_active_worker_is_declared_dead(bed: Bed, store: Store, other: Store) -> None:
    """An expired lease is not enough."""
    first, second = active_and_standby(store, other)
    bed.advance(LEASE_US - SECOND)
    second.renew()
    bed.advance(2 * SECOND)
    assert other.seat(SEAT).lapsed
    assert not other.take_seat(SEAT, second.id), "until then it might go on"
    other.reclaim_expired()
    assert other.take_seat(SEAT, second.id)
    assert not first.renew().live


def test_nothing_changes_when_the_active_worker_asks_to_become_active_again(store: Store) -> None:
    worker = Worker(store, seat=SEAT)
    assert store.take_seat(SEAT, worker.id)
    before = store.seat(SEAT)
    assert store.take_seat(SEAT, worker.id)
    assert store.seat(SEAT) == before


def test_standby_worker_cannot_become_active_if_another_was_chosen_for_promotion(store: Store, other: Store) -> None:
    first, second = active_and_standby(store, other)
    third = Worker(other, "third", seat=SEAT, rank=2)
    assert store.promise_seat(SEAT, third.id)
    assert store.seat(SEAT).heir == third.id
    store.leave_seat(SEAT, first.id)
    assert not other.take_seat(SEAT, second.id)
    other.end_session(third.id, "stopped")
    assert other.take_seat(SEAT, second.id)
    assert store.seat(SEAT).heir is None


def test_only_an_available_standby_of_the_same_group_can_be_promoted(store: Store, other: Store) -> None:
    first, second = active_and_standby(store, other)
    assert not store.promise_seat(SEAT, first.id), "it already holds the seat"
    assert not store.promise_seat(SEAT, Worker(store, seat="another").id)
    assert not store.promise_seat("another", second.id)
    other.request_worker_exit(second.id, "drain")
    assert not store.promise_seat(SEAT, second.id), "it is draining"
    assert not other.take_seat(SEAT, second.id)


def test_worker_list_shows_active_and_standby_workers(store: Store, other: Store) -> None:
    active_and_standby(store, other)
    found = {row.worker: (row.seat, row.seat_rank, row.standby, row.holder) for row in store.insights.sessions()}
    assert found == {"first": (SEAT, 0, False, "first"), "second": (SEAT, 1, True, "first")}


@pytest.mark.parametrize("seat", ["", SEAT])
def test_standby_worker_is_not_registered_for_notifications_of_new_jobs(bed: Bed, store: Store, seat: str) -> None:
    worker = Worker(store, seat=seat)
    if seat:
        store.take_seat(seat, worker.id)
    bed.rows("update relet.session set asleep = 1")
    store.leave_seat(SEAT, worker.id)
    assert bed.rows("select asleep from relet.session") == [(2 if seat else 1,)]
    if seat:
        store.take_seat(seat, worker.id)
        assert bed.rows("select asleep from relet.session") == [(1,)]
