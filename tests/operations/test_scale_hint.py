"""The estimate of needed workers counts only the jobs that more workers could start."""

import pytest

from relet.operations.demand import DemandSnapshot
from relet.rules.limits.limits import QueueRule, rule_of
from tests.store.beds import Bed
from tests.store.helpers import Worker, news, put


@pytest.mark.parametrize(("concurrency", "startable"), [(1, 0), (3, 1), (100, 3)])
def test_scaling_hint_counts_only_the_jobs_that_the_concurrency_limit_allows_to_start(
    bed: Bed, concurrency: int, startable: int
):
    store = bed.open()
    put(store, *news(5))
    Worker(store).claim(2)
    store.limit_queue("default", QueueRule(concurrency), "ann")
    assert DemandSnapshot.of(store).hint("default").ready == startable


def test_scaling_hint_is_zero_workers_for_a_queue_that_has_reached_its_rate_limit(bed: Bed):
    store = bed.open()
    store.limit_queue("default", rule_of(rate="1/h"), "ann")
    put(store, *news(5))
    worker = Worker(store)
    (claim,) = worker.claim(limited=("default",))
    worker.end(claim)
    assert DemandSnapshot.of(store).hint("default").wanted == 0


def test_scaling_hint_for_a_queue_ignores_the_jobs_and_workers_of_other_queues(bed: Bed):
    store = bed.open()
    for queue, count in (("mail", 2), ("reports", 3)):
        put(store, *news(count, queue=queue))
        Worker(store, queue, queues=[queue])
    snapshot = DemandSnapshot.of(store)
    assert [(hint.ready, hint.workers) for hint in (snapshot.hint("mail"), snapshot.hint())] == [(2, 1), (5, 2)]


def test_autoscaler_adds_no_workers_when_enough_are_already_starting(bed: Bed):
    store = bed.open()
    put(store, *news(4))
    Worker(store)
    assert DemandSnapshot.of(store).group_size((), slots=1, workers=4, within_us=1) == 4
