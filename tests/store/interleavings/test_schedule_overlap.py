"""Race the transactions that unblock the runs of a schedule, which must still run one at a time."""

from collections.abc import Callable

import pytest

from relet.clock import HOUR
from relet.job.outcome import Ended
from relet.store.port.store import Store
from tests.store.beds import PostgresBed
from tests.store.contract.test_backfill import backfill
from tests.store.contract.test_schedule_overlap import run_one_at_a_time
from tests.store.contract.test_schedules import declare, manual_worker, row, run, schedule
from tests.store.helpers import IDS, Worker
from tests.store.interleavings.stepping import Act
from tests.store.interleavings.test_late_retries import race

pytestmark = pytest.mark.slow


@pytest.fixture
def engine() -> str:
    """Use only PostgreSQL, because SQLite has one writer at a time."""
    return "postgres"


@pytest.fixture
def worker(store: Store) -> Worker:
    declare(store, schedule(every=3600))
    return manual_worker(store)


def new_runs(store: Store, bed: PostgresBed, count: int) -> list[bytes]:
    start_at = store.now()
    bed.advance(count * HOUR)
    return [firing.job_id for firing in backfill(store, start_at, store.now()).fired]


def cancel(job_id: bytes) -> Act:
    return lambda store: store.cancel(job_id, "not needed", "ann", 0)


def assert_runs_stay_apart(
    bed: PostgresBed, store: Store, worker: Worker, scene: Callable[[], tuple[Act, Act]]
) -> None:
    for place, *_ in race(bed, scene):
        assert run_one_at_a_time(store, worker)
        assert not row(store).live, f"interrupted before statement {place}"


def test_concurrent_cancels_unblock_only_one_run(bed: PostgresBed, store: Store, worker: Worker):
    def scene() -> tuple[Act, Act]:
        runs = new_runs(store, bed, 4)
        return cancel(runs[0]), cancel(runs[2])

    assert_runs_stay_apart(bed, store, worker, scene)


@pytest.mark.parametrize("rival", ["retry", "trigger"])
@pytest.mark.parametrize("order", [1, -1], ids=["interrupted", "interrupting"])
def test_retry_does_not_overlap_with_a_run_that_starts_concurrently(
    bed: PostgresBed, store: Store, worker: Worker, rival: str, order: int
):
    def retry_of_new_dead_run() -> Act:
        new_runs(store, bed, 1)
        job_id = run(store, worker, Ended.FAILURE)
        return lambda store: store.retry_dead(job_id, None, "ann")

    def trigger(store: Store) -> object:
        return store.trigger_schedule("report", "ann", IDS.jobs(1)[0])

    def scene() -> tuple[Act, Act]:
        first, second = [retry_of_new_dead_run(), retry_of_new_dead_run() if rival == "retry" else trigger][::order]
        return first, second

    assert_runs_stay_apart(bed, store, worker, scene)


def test_retried_run_does_not_get_stuck_when_two_resolutions_race(bed: PostgresBed, store: Store, worker: Worker):
    def resolve(store: Store) -> int:
        return store.resolve_dependencies(100)

    def scene() -> tuple[Act, Act]:
        new_runs(store, bed, 3)
        dead = [run(store, worker, Ended.FAILURE) for _ in range(2)]
        live = worker.take()
        for job_id in dead:
            store.retry_dead(job_id, None, "ann")
        worker.end(live)
        return resolve, resolve

    assert_runs_stay_apart(bed, store, worker, scene)
