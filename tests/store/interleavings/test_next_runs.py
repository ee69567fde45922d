"""Race the dependency resolution of a job with a unique key against another resolution, and against a merge."""

from collections.abc import Callable

import pytest

from relet.job.job import After
from relet.job.state import State
from relet.store.port.store import Store
from tests.store.beds import PostgresBed
from tests.store.contract.test_dependencies import state_of
from tests.store.helpers import Worker, new, put_new
from tests.store.interleavings.stepping import Act
from tests.store.interleavings.test_late_retries import race

pytestmark = pytest.mark.slow


@pytest.fixture
def engine() -> str:
    """Use only PostgreSQL, because SQLite has one writer at a time."""
    return "postgres"


def resolve(store: Store) -> int:
    return store.resolve_dependencies(100)


def assert_released_by_its_last_parent(bed: PostgresBed, store: Store, scene: Callable[[], tuple[Act, Act]]) -> None:
    """Check after each interleaving that the one waiting job becomes ready when the one ready job has succeeded."""
    worker = Worker(store, tasks=("t", "part"))
    for place, *_ in race(bed, scene):
        resolve(store)
        ((waiting,),) = bed.rows("select job_id from relet.waiting")
        for claim in worker.claim():
            worker.end(claim)
        assert state_of(store, waiting) is State.READY, f"interrupted before statement {place}"
        worker.end(worker.take())
    store.purge_queue("default", "ann", 100)


def test_follow_up_job_becomes_ready_when_two_processes_resolve_its_dependencies_concurrently(
    bed: PostgresBed, store: Store, other: Store
):
    worker = Worker(store)

    def scene() -> tuple[Act, Act]:
        put_new(store, unique="k")
        claim, producer = worker.take(), other.begin()
        producer.store.enqueue([new(unique="k", rerun=True)])
        worker.end(claim)
        put_new(store, unique="k")  # The key seems free, because the next run is not committed yet.
        producer.commit()
        return resolve, resolve

    assert_released_by_its_last_parent(bed, store, scene)


def test_unique_job_still_becomes_ready_if_it_gains_a_parent_while_dependencies_are_being_resolved(
    bed: PostgresBed, store: Store, other: Store
):
    def enqueue_unresolved(on: Store, parent: bytes) -> None:
        producer = on.begin()
        producer.store.enqueue([new(unique="k", after=(After(parent),))])
        producer.commit()

    def scene() -> tuple[Act, Act]:
        first, second = put_new(store, "part"), put_new(store, "part")
        enqueue_unresolved(other, first)
        return resolve, lambda on: enqueue_unresolved(on, second)

    assert_released_by_its_last_parent(bed, store, scene)
