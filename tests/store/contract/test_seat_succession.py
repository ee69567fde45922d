"""Only an available standby worker of the same group can take over a seat, or keep another worker from taking it."""

import pytest

from relet.clock import SECOND
from relet.store.port.store import Store
from tests.store.beds import Bed, SqliteBed
from tests.store.contract.test_seats import SEAT, active_and_standby
from tests.store.helpers import LEASE_US, Worker, put_new


@pytest.mark.parametrize("event", ["exit", "drain", "lease expiry", "reboot"])
def test_another_standby_worker_takes_over_if_the_promoted_one_is_unavailable(store: Store, bed: Bed, event: str):
    active, successor = active_and_standby(store, store)
    assert store.promise_seat(SEAT, successor.id)
    active.leave()
    if event == "exit":
        successor.leave()
    elif event == "drain":
        store.request_worker_exit(successor.id, "drain")
    elif event == "lease expiry":
        bed.advance(LEASE_US)
    elif isinstance(bed, SqliteBed):
        bed.clock.reboot()
    else:
        pytest.skip("a server's clock goes on when its clients reboot")
    spare = Worker(store, seat=SEAT, rank=5)

    assert (store.seat(SEAT).heir, store.seat(SEAT).best) == (None, 5)
    assert not store.promise_seat(SEAT, successor.id)
    assert not store.take_seat(SEAT, successor.id)
    assert store.take_seat(SEAT, spare.id)


def test_promoting_a_standby_worker_does_not_affect_another_standby_group(store: Store, bed: Bed):
    auditor, next_auditor = Worker(store, seat="audit"), Worker(store, seat="audit")
    assert store.take_seat("audit", auditor.id)
    assert store.promise_seat("audit", next_auditor.id)
    before = store.seat("audit")
    bed.advance(SECOND)

    active, standby = active_and_standby(store, store)
    active.leave()
    assert store.seat(SEAT).best == 1
    assert not store.take_seat(SEAT, next_auditor.id)
    assert store.promise_seat(SEAT, standby.id)
    assert store.take_seat(SEAT, standby.id)
    store.leave_seat(SEAT, auditor.id)

    assert store.seat(SEAT).holder == standby.id
    assert store.seat("audit") == before


def test_standby_worker_cannot_resign_on_behalf_of_the_active_worker(store: Store):
    active, standby = active_and_standby(store, store)
    store.leave_seat(SEAT, standby.id)
    job_id = put_new(store)
    assert active.take().job_id == job_id
