"""Each queue and priority shares its workers among tenants on its own, even if they have the same tenants."""

from typing import Any

import pytest

from relet.clock import DAY, HOUR, SECOND
from relet.rules.why.limited import Share
from relet.store.port.rows import ShareRow
from relet.store.port.store import Store
from tests.store.beds import BEGINNING, Bed
from tests.store.contract.test_shares import served, tenant_jobs
from tests.store.helpers import Worker, ids, news, put

elsewhere = pytest.mark.parametrize("lane", [{"queue": "bulk"}, {"priority": 0}], ids=["queue", "priority"])


def test_tenant_weight_in_one_queue_does_not_affect_other_queues(store: Store):
    store.set_weight("bulk", "a", 5, "ann")
    a, b = tenant_jobs("a", 10), tenant_jobs("b", 10)
    put(store, *a[:5], *b)
    put(store, *a[5:])
    order = served(Worker(store), (a, b))
    assert order in ("ab" * 10, "ba" * 10)


@elsewhere
def test_new_tenant_is_not_delayed_by_activity_in_other_queues_or_priorities(store: Store, lane: dict[str, Any]):
    a, b = tenant_jobs("a", 10), tenant_jobs("b")
    put(store, *a, *tenant_jobs("a", 20, task="u", **lane))
    Worker(store, tasks=("u",), queues=("default", "bulk")).claim(20)
    put(store, *tenant_jobs("a", task="u", **lane))
    put(store, *b)
    assert "b" in served(Worker(store), (a, b), 2)


@elsewhere
def test_new_tenant_gets_an_equal_share_of_a_queue_regardless_of_unrelated_jobs(store: Store, lane: dict[str, Any]):
    a, b = tenant_jobs("a", 20), tenant_jobs("b", 10)
    put(store, *a, *tenant_jobs("a", 2, task="u", **lane))
    worker = Worker(store)
    worker.claim(10)
    put(store, *b)
    assert served(worker, (a, b), 10).count("b") == 5


@elsewhere
def test_cancelled_jobs_do_not_count_against_the_fair_share_of_a_tenant(store: Store, lane: dict[str, Any]):
    """Neither do the jobs that the tenant has waiting elsewhere."""
    a, b = tenant_jobs("a"), tenant_jobs("b", 10)
    put(store, *b, *tenant_jobs("a", 10, task="u", **lane))
    store.cancel_many(put(store, *tenant_jobs("a", 10)), "", "ann", 0)
    put(store, *a)
    assert "a" in served(Worker(store), (a, b), 3)


def test_tenant_weights_and_job_counts_are_reported_separately_for_each_queue(store: Store, bed: Bed):
    store.declare_weights({"bulk": {"b": 7, "c": 9}, "default": {"a": 3, "b": 2}}, "w")
    put(store, *tenant_jobs("b", 4, queue="bulk"))
    bed.advance(SECOND)
    *_, last = put(store, *tenant_jobs("b", 2, priority=3), *tenant_jobs("b", 3))

    situation = store.insights.why(last)

    assert store.insights.shares("default") == [ShareRow("b", 2, 5, BEGINNING + SECOND), ShareRow("a", 3, 0, None)]
    assert situation is not None
    assert situation.share == Share("b", 2, 2)


def test_same_tenant_weight_can_be_declared_for_two_queues(store: Store):
    store.declare_weights({"bulk": {"a": 3}, "default": {"a": 3}}, "w")
    assert store.insights.shares("default") == [ShareRow("a", 3, 0, None)]


def test_delayed_jobs_become_ready_once_even_if_another_queue_has_tenants(store: Store, bed: Bed):
    put(store, *tenant_jobs("a", queue="bulk"))
    store.pause_queue("default", "ann", "", BEGINNING + SECOND)
    jobs = put(store, *news(3, delay_us=SECOND))
    bed.advance(SECOND)
    assert store.promote(10) == [("default", 3)]
    assert ids(Worker(store).claim()) == jobs


def test_inactive_tenant_is_listed_again_when_its_dead_job_is_retried(store: Store, bed: Bed):
    (job_id,) = put(store, *tenant_jobs("a"))
    worker = Worker(store)
    worker.bury(worker.take())
    bed.advance(2 * HOUR)
    store.prune(DAY, DAY, 100)
    assert store.insights.shares("default") == []
    store.retry_dead(job_id, None, "ann")
    assert [(row.tenant, row.ready) for row in store.insights.shares("default")] == [("a", 1)]
