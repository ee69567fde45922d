"""The queue positions that the store gives to tenants' jobs follow the fair-share model after any sequence of
operations.
"""

import random
from collections import Counter
from itertools import pairwise
from threading import Thread

import pytest

from relet.clock import MS
from relet.job.job import NewJob, Options
from relet.job.outcome import Ended
from relet.store.port.store import Store
from relet.work.claiming.lanes import Lanes
from tests.store.beds import Bed
from tests.store.helpers import Worker, decide, news, put
from tests.store.model.fair import STEP, FairLane, Job

MAX_TENANT_OFFSET = 10_000
"""The bound for a tenant's position offset.

It is far smaller than one job's step for the tenant with the highest weight.
"""

WEIGHTS = {"a": 1, "b": 3, "c": 7}


def tenant_jobs(tenant: str, count: int = 1, **fields) -> list[NewJob]:  # type: ignore[no-untyped-def]  # fields of NewJob
    """Build jobs for a tenant."""
    return news(count, options=Options(fair=tenant), **fields)


class StoreAndModel:
    """Apply random operations to both a store and the reference model that it must match."""

    def __init__(self, store: Store, bed: Bed, seed: int) -> None:
        self.store, self.bed, self.rng = store, bed, random.Random(seed)
        self.worker = Worker(store)
        self.lane = FairLane(WEIGHTS)
        self.jobs: dict[bytes, Job] = {}
        store.declare_weights({"default": WEIGHTS}, "code")

    def enqueue(self) -> None:
        counts = {t: self.rng.randint(1, 8) for t in self.rng.sample("abc", self.rng.randint(1, 3))}
        jobs = [job for tenant in sorted(counts) for job in tenant_jobs(tenant, counts[tenant])]
        self.jobs |= zip([job.id for job in jobs], self.lane.enqueue(counts), strict=True)
        put(self.store, *sorted(jobs, key=lambda job: (job.options.fair == "b", job.id)))

    def claim(self) -> None:
        most = self.rng.randint(1, 12)
        first = sorted(job.place for job in self.lane.ready)[:most]
        claims = self.worker.claim(most)
        taken = [self.jobs[claim.job_id] for claim in claims]
        assert [job.place for job in taken] == first
        for job in taken:
            self.lane.start(job)
        if self.rng.random() < 0.5:
            self.worker.settle(*(decide(claim, Ended.SUCCESS) for claim in claims))

    def cancel(self) -> None:
        ready = [(job_id, job) for job_id, job in self.jobs.items() if job.fate == "ready"]
        for job_id, job in ready[-self.rng.randint(1, 9) :]:
            assert self.store.cancel(job_id, "", "ann", 0)
            self.lane.cancel(job)

    def check(self) -> None:
        for job_id, tenant, seq in self.bed.rows("select job_id, tenant, seq from relet.ready"):
            job = self.jobs[job_id]
            assert tenant == job.tenant
            assert 0 <= seq - job.place < MAX_TENANT_OFFSET


@pytest.mark.parametrize("seed", range(4))
def test_order_of_jobs_in_the_queue_matches_a_reference_model_of_fair_sharing(store: Store, bed: Bed, seed: int):
    both = StoreAndModel(store, bed, seed)
    for _ in range(30):
        both.rng.choice((both.enqueue, both.enqueue, both.claim, both.claim, both.cancel))()
        both.check()


def test_jobs_of_busy_tenants_start_in_proportion_to_the_tenants_weights(store: Store):
    store.declare_weights({"default": WEIGHTS}, "code")
    tenants: dict[bytes, str] = {}
    for tenant in "cab":
        mine = tenant_jobs(tenant, 140)
        put(store, *mine)
        tenants |= {job.id: tenant for job in mine}
    workers, started = [Worker(store, f"w{n}") for n in range(3)], Counter[str]()
    for n in range(30):
        started.update(tenants[claim.job_id] for claim in workers[n % 3].claim(7))
        if max(started.values()) > 130:
            break
        for first in "abc":
            for second in "abc":
                gap = started[first] / WEIGHTS[first] - started[second] / WEIGHTS[second]
                assert gap <= 1 / WEIGHTS[first] + 1 / WEIGHTS[second]
    assert sum(started.values()) > 150


@pytest.mark.slow
def test_tenants_get_equal_turns_even_if_one_has_an_unrunnable_job(store: Store):
    worker = Worker(store)
    put(store, *tenant_jobs("x", 2, task="unknown"), *tenant_jobs("a", task="unknown"))
    put(store, *tenant_jobs("b", 60))
    mine, started = set[bytes](), Counter[bool]()
    for _ in range(40):
        mine.update(put(store, *tenant_jobs("a")))
        started[worker.take().job_id in mine] += 1
    assert abs(started[True] - started[False]) <= 2, "the tenant's unclaimable job counts toward its share"


def test_stuck_job_does_not_cost_a_new_tenant_its_fair_share(store: Store):
    worker = Worker(store)
    put(store, *tenant_jobs("x", 2, task="unknown"))
    for _ in range(30):
        put(store, *tenant_jobs("a"))
        worker.take()
    put(store, *tenant_jobs("a", 10))
    late = tenant_jobs("c", 10)
    put(store, *late)
    claimed = [claim.job_id for claim in worker.claim(10)]
    assert 4 <= len([job for job in late if job.id in claimed]) <= 6


def test_job_of_a_new_tenant_is_claimed_within_twenty_polls_despite_a_large_backlog(store: Store):
    """Simulate slow polls.

    Many jobs of `big` have been claimed, and a job that no worker can run is at the front of the queue.
    """
    worker, lanes, now, took = Worker(store), Lanes({"default": 1}), 0, 3 * MS
    put(store, *tenant_jobs("x", task="unknown"), *tenant_jobs("big", 400))

    def poll(most: int) -> set[bytes]:
        nonlocal now
        made = lanes.next(now)
        claims = worker.turn(request=worker.want(most, lanes=made.lanes)).claims
        lanes.record_claim(made, claims, most, None, now, took)
        now += took
        return {claim.job_id for claim in claims}

    for _ in range(50):
        poll(2)
    (newcomer,) = put(store, *tenant_jobs("small"))
    assert newcomer not in poll(2), "the job is before the position at which this poll started"
    assert any(newcomer in poll(2) for _ in range(20))


def test_jobs_of_different_tenants_rarely_tie_for_a_queue_position(store: Store, bed: Bed):
    put(store, *(job for n in range(100) for job in tenant_jobs(f"t{n}")))
    ((places,),) = bed.rows("select count(distinct seq) from relet.ready")
    assert places >= 98


def test_jobs_enqueued_concurrently_for_one_tenant_get_distinct_places_in_the_queue(store: Store, bed: Bed):
    errors: list[BaseException] = []

    def produce(other: Store) -> None:
        try:
            for _ in range(10):
                put(other, *tenant_jobs("a", 3), *tenant_jobs("b", 2))
        except BaseException as error:  # The test asserts on these errors below.
            errors.append(error)

    threads = [Thread(target=produce, args=(bed.open(),)) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert errors == []
    for tenant, count in (("a", 90), ("b", 60)):
        seqs = sorted(seq for (seq,) in bed.rows(f"select seq from relet.ready where tenant = '{tenant}'"))
        assert {later - seq for seq, later in pairwise(seqs)} == {STEP}
        assert len(seqs) == count


def test_tenant_weights_set_by_an_operator_override_weights_defined_in_code(store: Store):
    def weights() -> dict[str, int]:
        return {row.tenant: row.weight for row in store.insights.shares("default")}

    assert store.declare_weights({"default": {"a": 3, "b": 2}}, "code") == 2
    assert store.declare_weights({"default": {"a": 3, "b": 4}}, "code") == 1
    store.set_weight("default", "a", 1, "ann")
    assert store.declare_weights({"default": {"a": 3, "b": 4}}, "code") == 0
    assert weights() == {"a": 1, "b": 4}
    assert store.forget_weight("default", "a")
    assert not store.forget_weight("default", "a")
    store.declare_weights({"default": {"a": 3}}, "code")
    assert weights() == {"a": 3}


def test_tenants_are_listed_with_ready_job_counts(store: Store):
    put(store, *tenant_jobs("a", 3))
    put(store, *tenant_jobs("b", 2), *news(1), *tenant_jobs("a", 1, priority=2))
    store.set_weight("default", "c", 5, "ann")
    found = [(row.tenant, row.weight, row.ready) for row in store.insights.shares("default")]
    assert found == [("a", 1, 4), ("b", 1, 2), ("", 1, 1), ("c", 5, 0)]
