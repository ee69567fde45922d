"""Enqueue one job with a keyed limit at every point of another call that frees or takes the limit's only slot.

On PostgreSQL such an enqueue checks the limit in its own statement. No maintenance runs here to repair a mistake.
"""

from collections.abc import Callable
from itertools import count

import pytest

from relet.job.job import NewJob, Options
from relet.job.outcome import Ended
from relet.rules.limits.limits import QueueRule
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates
from tests.store.helpers import Worker, decide, new, put
from tests.store.interleavings.scenario import Scenario, scenario_fixture
from tests.store.interleavings.stepping import Act, Interruption, Stepper, interleave


class OneSlot(Scenario):
    """A limit with one slot for each key, and a worker."""

    def build(self, store: Store) -> None:
        store.set_limit("api", QueueRule(1), "ann")
        self.worker = Worker(store)


scene = scenario_fixture(OneSlot)


def limited(key: str) -> NewJob:
    return new(options=Options(gates=(("api", key, 1),)))


def free_the_slot(worker: Worker, key: str) -> Act:
    put(worker.store, limited(key))
    settle = decide(worker.take(), Ended.SUCCESS)
    return lambda store: store.turn(worker.id, [settle], JobUpdates(), None)


def take_the_slot(_worker: Worker, key: str) -> Act:
    return lambda store: store.enqueue([limited(key), limited(key)])


@pytest.mark.slow
@pytest.mark.parametrize("prepare", [free_the_slot, take_the_slot])
def test_concurrency_limit_holds_when_another_job_is_enqueued_concurrently(
    scene: OneSlot, prepare: Callable[[Worker, str], Act]
):
    scene.again()
    stepper = Stepper(scene.mine)
    for place in count():
        key = str(place)
        enqueue = Interruption(place, scene.theirs, lambda store, key=key: store.enqueue([limited(key)]))
        results = interleave(scene.bed, stepper, scene.mine, prepare(scene.worker, key), [enqueue])
        if results is None:
            break
        assert len(scene.worker.claim()) == 1, f"before statement {place}"
    assert place > 2


@pytest.mark.slow
def test_single_enqueue_and_a_larger_call_agree_on_the_owner_of_an_idempotency_key(scene: OneSlot):
    scene.again()
    stepper = Stepper(scene.mine)
    for place in count():
        single, other = (new(idempotency_key=str(place)) for _ in range(2))
        enqueue = Interruption(place, scene.theirs, lambda store, job=single: store.enqueue([job]))
        results = interleave(
            scene.bed, stepper, scene.mine, lambda store, job=other: store.enqueue([job, new()]), [enqueue]
        )
        if results is None:
            break
        assert len({single.id, other.id} & {claim.job_id for claim in scene.worker.claim()}) == 1
    assert place > 2
