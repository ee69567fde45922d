"""The runs of a schedule that forbids overlap run one at a time, whatever an operator does to them."""

from random import Random

import pytest

from relet.clock import DAY, HOUR
from relet.job.job import Options
from relet.job.outcome import Ended
from relet.job.state import State
from relet.store.port.store import Store
from tests.store.beds import BEGINNING, Bed
from tests.store.contract.test_backfill import backfill
from tests.store.contract.test_schedules import declare, fire, manual_worker, run, schedule, state
from tests.store.helpers import IDS, Worker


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


def dead_runs(store: Store, bed: Bed, worker: Worker, count: int) -> list[bytes]:
    """Let the next runs of the hourly schedule fail permanently, and return their ids."""
    dead: list[bytes] = []
    for _ in range(count):
        fire(store)
        dead.append(run(store, worker, Ended.FAILURE))
        bed.advance(HOUR)
    return dead


@pytest.mark.parametrize("overlap", ["skip", "queue"])
@pytest.mark.parametrize("options", [Options(), Options(fair="acme")], ids=["plain", "fair"])
def test_retried_run_waits_for_the_run_in_progress(store: Store, bed: Bed, overlap: str, options: Options):
    declare(store, schedule(every=3600, overlap=overlap, options=options))
    worker = manual_worker(store)
    (dead,) = dead_runs(store, bed, worker, 1)
    fire(store)
    live = worker.take()
    assert store.retry_dead(dead, None, "ann")
    store.resolve_dependencies(100)
    assert not worker.claim()
    bed.advance(HOUR)
    assert not fire(store).fired
    worker.bury(live)
    assert run_one_at_a_time(store, worker) == [dead]


@pytest.mark.parametrize("together", [True, False])
def test_several_retried_runs_run_one_at_a_time(store: Store, bed: Bed, together: bool):
    declare(store, schedule(every=3600))
    worker = manual_worker(store)
    dead = dead_runs(store, bed, worker, 4)
    for job_ids in [dead] if together else [[job_id] for job_id in dead]:
        assert store.retry_many_dead(job_ids, "ann") == job_ids
    assert state(store, dead[0]) is State.READY
    assert run_one_at_a_time(store, worker) == dead


def test_cancelling_a_retried_run_keeps_the_next_one_behind_the_run_in_progress(store: Store, bed: Bed):
    declare(store, schedule(every=3600))
    worker = manual_worker(store)
    dead = dead_runs(store, bed, worker, 3)
    fire(store)
    live = worker.take()
    store.retry_many_dead(dead, "ann")
    store.cancel(dead[0], "not needed", "ann", 0)
    store.resolve_dependencies(100)
    assert not worker.claim()
    worker.end(live)
    assert run_one_at_a_time(store, worker) == dead[1:]


@pytest.mark.parametrize("seed", range(10))
def test_random_cancels_and_retries_never_unblock_two_runs(store: Store, bed: Bed, seed: int):
    rng = Random(seed)
    runs = backfilled_runs(store, bed, 12)
    worker = manual_worker(store)
    running = []
    for _ in range(40):
        action = rng.choice(["claim", "claim", "fail", "fail", "retry", "cancel", "resolve"])
        if action == "claim":
            running += worker.claim()
        elif action == "fail" and running:
            worker.bury(running.pop())
        elif action == "retry":
            store.retry_many_dead(rng.sample(runs, 4), "ann")
        elif action == "cancel" and state(store, job_id := rng.choice(runs)) is not State.RUNNING:
            store.cancel(job_id, "not needed", "ann", 0)
        elif action == "resolve":
            store.resolve_dependencies(rng.choice([1, 100]))
        assert sum(state(store, job_id) in (State.READY, State.RUNNING) for job_id in runs) <= 1
    for claim in running:
        worker.end(claim)
    run_one_at_a_time(store, worker)
    assert all(state(store, job_id).ended for job_id in runs)


def test_run_that_is_retried_during_a_backfill_runs_next(store: Store, bed: Bed):
    runs = backfilled_runs(store, bed, 4)
    worker = manual_worker(store)
    run(store, worker, Ended.FAILURE)
    assert store.retry_dead(runs[0], None, "ann")
    assert run_one_at_a_time(store, worker) == [runs[1], runs[0], *runs[2:]]


def test_new_run_waits_for_a_retried_run(store: Store, bed: Bed):
    declare(store, schedule(every=3600))
    worker = manual_worker(store)
    (dead,) = dead_runs(store, bed, worker, 1)
    (live,) = fire(store).fired
    store.retry_dead(dead, None, "ann")
    triggered = IDS.jobs(1)[0]
    store.trigger_schedule("report", "ann", triggered, force=True)
    assert run_one_at_a_time(store, worker) == [live.job_id, dead, triggered]


def test_retried_run_starts_at_once_if_the_schedule_allows_overlap(store: Store, bed: Bed):
    declare(store, schedule(every=3600, overlap="allow"))
    (dead,) = dead_runs(store, bed, manual_worker(store), 1)
    fire(store)
    store.retry_dead(dead, None, "ann")
    assert state(store, dead) is State.READY


def test_retried_run_waits_even_if_it_failed_longer_ago_than_finished_jobs_are_kept(store: Store, bed: Bed):
    declare(store, schedule(every=3600))
    worker = manual_worker(store)
    (dead,) = dead_runs(store, bed, worker, 1)
    bed.advance(10 * DAY)
    store.prune(7 * DAY, 30 * DAY, 100)
    (live,) = fire(store).fired
    assert store.retry_dead(dead, None, "ann")
    assert run_one_at_a_time(store, worker) == [live.job_id, dead]


def test_dead_run_is_pruned_from_the_history_once_its_dead_letter_is_gone(store: Store, bed: Bed):
    declare(store, schedule(every=3600))
    (dead,) = dead_runs(store, bed, manual_worker(store), 1)
    bed.advance(10 * DAY)
    store.delete_dead(dead)
    store.prune(7 * DAY, 30 * DAY, 100)
    assert not store.insights.firings("report")
