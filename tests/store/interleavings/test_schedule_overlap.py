"""Race the transactions that unblock the runs of a schedule, which must still run one at a time."""

from collections.abc import Callable

import pytest

from relet.clock import HOUR
from relet.store.port.store import Store
from tests.store.beds import PostgresBed
from tests.store.contract.test_backfill import backfill
from tests.store.contract.test_schedule_overlap import run_one_at_a_time
from tests.store.contract.test_schedules import declare, manual_worker, row, schedule
from tests.store.helpers import Worker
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
