"""Tenant share rows are locked last, so a transaction that assigns fair-share positions never deadlocks."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from relet.clock import SECOND
from relet.job.job import After, NewJob, Options
from relet.job.outcome import Ended
from relet.store.jobs.enqueue_routes import Route
from relet.store.port.store import Store
from relet.store.port.values import JobUpdates
from tests.store.beds import PostgresBed
from tests.store.helpers import Worker, decide, new, put
from tests.store.interleavings.stepping import Act
from tests.store.interleavings.test_lock_order import race_from_snapshot
from tests.store.invariants import check_invariants


@pytest.fixture
def bed(racing_bed: PostgresBed) -> PostgresBed:
    return racing_bed


def job_of(tenant: str, **fields) -> NewJob:  # type: ignore[no-untyped-def]  # fields of NewJob
    """Build a job for the tenant."""
    unique = fields.pop("unique", None)
    return new(options=Options(fair=tenant, unique=unique), **fields)


def without_retry(store: Store, method: str) -> Any:
    """Return the store method without the wrapper that retries it after a deadlock."""
    return getattr(type(store), method).__wrapped__


class ShareScenario:
    """Jobs of two tenants that are running, due, dead, or waiting for the running job."""

    def __init__(self, bed: PostgresBed) -> None:
        self.store = bed.open()
        self.worker = Worker(bed.open())
        parent, self.dead = job_of("a"), job_of("b")
        put(self.store, parent, self.dead)
        self.claim, other = self.worker.claim(2)
        self.worker.settle(decide(other, Ended.REJECT))
        children = [job_of(tenant, after=(After(parent.id),)) for tenant in "ba"]
        put(self.store, *(job_of(tenant, delay_us=SECOND) for tenant in "ab"), *children)
        bed.advance(2 * SECOND)

    def enqueue(self, store: Store) -> object:
        jobs = [job_of("b"), job_of("a", unique="k"), job_of("a"), new(options=Options(unique="j"))]
        return without_retry(store, "_write_fast")(store, Route.BULK, jobs, ())

    def enqueue_with_a_key(self, store: Store) -> object:
        return without_retry(store, "_write_fast")(store, Route.BULK, [job_of("b", unique="j")], ())

    def promote(self, store: Store) -> object:
        return store.promote(10)

    def retry(self, store: Store) -> object:
        return without_retry(store, "retry_dead")(store, self.dead.id, None, "ann")

    def settle(self, store: Store) -> object:
        return store.turn(self.worker.id, [decide(self.claim, Ended.SUCCESS)], JobUpdates(), None)


OPERATIONS: tuple[Callable[[ShareScenario, Store], object], ...] = (
    *(ShareScenario.enqueue, ShareScenario.enqueue_with_a_key),
    *(ShareScenario.promote, ShareScenario.retry, ShareScenario.settle),
)


@pytest.mark.slow
@pytest.mark.parametrize("mine", OPERATIONS, ids=lambda verb: verb.__name__)
def test_concurrent_fair_share_operations_do_not_deadlock(
    bed: PostgresBed, mine: Callable[[ShareScenario, Store], object]
):
    scene, third = ShareScenario(bed), bed.open()
    bed.save()
    for theirs in OPERATIONS:
        if theirs is not mine or mine is ShareScenario.enqueue:
            acts: tuple[Act, Act] = (partial(mine, scene), partial(theirs, scene))
            race_from_snapshot(bed, bed.open(), acts[0], third, acts[1])
            check_invariants(bed)
