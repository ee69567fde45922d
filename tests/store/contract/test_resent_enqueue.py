"""An enqueue that is sent again, because its reply was lost, leaves the job in whatever state it has reached."""

import pytest

from relet.clock import HOUR
from relet.job.job import After, Options
from relet.job.state import State
from relet.rules.limits.limits import QueueRule
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_dependencies import state_of
from tests.store.helpers import Worker, new, put, put_new


@pytest.mark.parametrize(
    "options",
    [Options(), Options(unique="k"), Options(gates=(("stripe", "", 1),))],
    ids=["plain", "unique", "limited"],
)
def test_enqueueing_the_same_delayed_job_again_does_not_reschedule_it(store: Store, bed: Bed, options: Options):
    store.set_limit("stripe", QueueRule(1), "ann")
    job = new(options=options, delay_us=HOUR)
    worker = Worker(store, lease_us=2 * HOUR)

    def states_after_resending() -> list[State]:
        assert put(store, job) == [job.id]
        return [state for state, count in store.insights.counts().items() for _ in range(count)]

    put(store, job)
    assert states_after_resending() == [State.SCHEDULED]
    bed.advance(HOUR)
    store.promote(10)
    assert states_after_resending() == [State.READY]
    claim = worker.take()
    assert states_after_resending() == [State.RUNNING]
    worker.bury(claim)
    assert states_after_resending() == [State.DEAD]
    assert store.enqueue([new(options=options)])[0].created


def test_repeated_enqueue_does_not_drop_a_dependency_that_was_added_in_between(store: Store, bed: Bed):
    """A duplicate with the same unique key added the dependency."""
    job = new(unique="k", delay_us=HOUR)
    put(store, job)
    put_new(store, unique="k", after=(After(put_new(store, "parent")),))
    put(store, job)
    bed.advance(HOUR)
    assert store.promote(10) == []
    assert state_of(store, job.id) is State.WAITING
