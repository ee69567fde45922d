"""The runs of a schedule that forbids overlap run one at a time, whatever an operator does to them."""

import pytest

from relet.clock import HOUR
from relet.job.state import State
from relet.store.port.store import Store
from tests.store.beds import BEGINNING, Bed
from tests.store.contract.test_backfill import backfill
from tests.store.contract.test_schedules import declare, manual_worker, schedule, state
from tests.store.helpers import Worker


def backfilled_runs(store: Store, bed: Bed, count: int, overlap: str = "skip") -> list[bytes]:
    declare(store, schedule(every=3600, overlap=overlap))
    bed.advance(count * HOUR)
    return [firing.job_id for firing in backfill(store, BEGINNING, BEGINNING + count * HOUR).fired]


def run_one_at_a_time(store: Store, worker: Worker) -> list[bytes]:
    """Run all jobs, check that only one can be claimed at a time, and return their ids in order."""
    ran: list[bytes] = []
    store.resolve_dependencies(100)
    while claims := worker.claim():
        (claim,) = claims
        store.resolve_dependencies(100)
        assert not worker.claim()
        worker.end(claim)
        ran.append(claim.job_id)
        store.resolve_dependencies(100)
    return ran


@pytest.mark.parametrize("overlap", ["skip", "queue"])
@pytest.mark.parametrize("cancels", [[[1]], [[2]], [[1, 2]], [[1, 4]], [[4], [2]], [[1], [2]]], ids=str)
def test_cancelling_waiting_runs_keeps_the_other_runs_in_order(
    store: Store, bed: Bed, overlap: str, cancels: list[list[int]]
):
    runs = backfilled_runs(store, bed, 6, overlap)
    worker = manual_worker(store)
    first = worker.take()
    for positions in cancels:
        store.cancel_many([runs[n] for n in positions], "not needed", "ann", 0)
        store.resolve_dependencies(100)
        assert not worker.claim()
    worker.end(first)
    remaining = [job_id for job_id in runs[1:] if state(store, job_id) is not State.CANCELLED]
    assert run_one_at_a_time(store, worker) == remaining


def test_cancelling_the_first_run_unblocks_the_second_at_once(store: Store, bed: Bed):
    runs = backfilled_runs(store, bed, 3)
    store.cancel(runs[0], "not needed", "ann", 0)
    assert [state(store, job_id) for job_id in runs[1:]] == [State.READY, State.WAITING]
