"""Race the dependency resolution of a job with a unique key against another resolution, and against a merge."""

from collections.abc import Callable

import pytest

from relet.job.job import After, NewJob, Options, ParentEnd
from relet.job.state import State
from relet.store.db.db_connection import run_script
from relet.store.jobs.unique import enqueue_unique
from relet.store.port.store import Store
from relet.store.postgres.store import PostgresStore
from tests.store.beds import PostgresBed
from tests.store.contract.test_dependencies import state_of
from tests.store.contract.test_waits import run_all
from tests.store.helpers import Worker, new, put_new
from tests.store.interleavings.stepping import Act
from tests.store.interleavings.test_late_retries import race
from tests.support.purge import purge_queue

pytestmark = pytest.mark.slow


@pytest.fixture
def engine() -> str:
    """Use only PostgreSQL, because SQLite has one writer at a time."""
    return "postgres"


def enqueue_without_key_lock(store: Store, job: NewJob) -> None:
    """Enqueue a duplicate in an open transaction as 0.6.0 does, so that other calls on its key do not wait for it."""
    assert isinstance(store, PostgresStore)
    with store.db.write() as tx:
        run_script(tx, enqueue_unique(job))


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
    purge_queue(store, "default", "ann", 100)


def test_rerun_of_a_unique_job_still_starts_when_two_dependency_checks_race(
    bed: PostgresBed, store: Store, other: Store
):
    worker = Worker(store)

    def scene() -> tuple[Act, Act]:
        put_new(store, unique="k")
        claim, producer = worker.take(), other.begin()
        enqueue_without_key_lock(producer.store, new(unique="k", rerun=True))
        worker.end(claim)
        put_new(store, unique="k")  # The key seems free, because the next run is not committed yet.
        producer.commit()
        return resolve, resolve

    assert_released_by_its_last_parent(bed, store, scene)


def test_unique_job_does_not_get_stuck_when_a_dependency_is_added_concurrently(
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


@pytest.mark.parametrize("commits", [True, False])
def test_rerun_waits_for_an_open_transaction_that_enqueues_the_same_unique_key(
    bed: PostgresBed, store: Store, other: Store, commits: bool
):
    worker = Worker(store)
    put_new(store, unique="k")
    claim, producer = worker.take(), other.begin()
    enqueue_without_key_lock(producer.store, duplicate := new(unique="k", rerun=True))
    worker.end(claim)
    late_producer = bed.open().begin()
    late_producer.store.enqueue([late := new(unique="k")])  # The key seems free, because the duplicate is uncommitted.
    producer.commit()
    bystander = put_new(store, after=(After(claim.job_id),))

    assert run_all(store) == [bystander]
    late_producer.commit() if commits else late_producer.roll_back()
    assert run_all(store) == ([late.id, duplicate.id] if commits else [duplicate.id])


@pytest.mark.parametrize("tenant", [None, "acme"])
def test_job_that_replaces_a_next_run_waits_for_the_job_that_did_not_see_that_run(
    store: Store, other: Store, tenant: str | None
):
    first, producer = put_new(store, unique="k"), other.begin()
    enqueue_without_key_lock(producer.store, new(unique="k", on_conflict="replace", after=(After(first),)))
    second = put_new(store, unique="k", on_conflict="replace")  # It does not see the uncommitted next run.
    producer.commit()
    third = put_new(store, on_conflict="replace", options=Options(unique="k", fair=tenant))

    worker = Worker(store)
    for job_id in (second, third):
        resolve(store)
        (claim,) = worker.claim()
        assert claim.job_id == job_id
        worker.end(claim)


@pytest.mark.parametrize("resolves_first", [True, False])
def test_jobs_with_the_same_unique_key_never_overlap_when_unblocked_together(
    bed: PostgresBed, store: Store, other: Store, resolves_first: bool
):
    worker = Worker(store)

    def scene() -> tuple[Act, Act]:
        producer = other.begin()
        producer.connection.execute("set transaction isolation level repeatable read")
        producer.connection.execute("select 1")
        put_new(store, unique="k")
        claim = worker.take()
        parent = put_new(store, task="part")
        put_new(store, unique="k", rerun=True, after=(After(parent, ParentEnd.END),))
        worker.end(claim)
        producer.store.enqueue([new(unique="k")])  # The transaction cannot see the rerun.
        producer.commit()

        def release_rerun(on: Store) -> object:
            return on.cancel(parent, "not needed", "ann", 0)

        return (resolve, release_rerun) if resolves_first else (release_rerun, resolve)

    for place, *_ in race(bed, scene):
        for _ in range(2):
            store.continue_fan_out()
            resolve(store)
            claims = worker.claim()
            assert len(claims) == 1, f"interrupted before statement {place}"
            worker.end(claims[0])
    run_all(store)
