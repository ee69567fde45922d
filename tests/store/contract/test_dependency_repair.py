"""Consistency checks repair stuck jobs and batches in a busy store, and leave the healthy ones alone."""

import pytest

from relet.job.job import ParentEnd
from relet.job.state import State
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_batches import counts, start_batch
from tests.store.contract.test_dependencies import after, state_of
from tests.store.contract.test_keyed_limits import limit, limited_jobs, states
from tests.store.helpers import Worker, new, news, put, put_new

FIRST_ID = bytes(16)


@pytest.fixture(autouse=True)
def _healthy_jobs(store: Store) -> None:
    """Add jobs that rightly wait: for parents in every state, for batches, and for limits."""
    worker = Worker(store, tasks=("other",))
    dead_batch, _, (dead,) = start_batch(store, [new("other")])
    worker.bury(worker.take())
    retried_batch, _, (running,) = start_batch(store, [new("other")])
    worker.bury(worker.take())
    store.retry_dead(running, None, "ann")
    worker.take()
    open_batch, _, (ready, scheduled) = start_batch(store, [new("other"), new("other", delay_us=1)])
    (waiting,) = put(store, after(ready, scheduled, running, open_batch, retried_batch))
    put(store, after(waiting, dead, dead_batch, hold=True))
    for name, key in (("stripe", "other"), ("mail", "acme")):
        limit(store, name, concurrency=1)
        put(store, *limited_jobs(2, key, name=name, task="other"))
    store.pause_limit("mail", "paused", None, "ann")
    put(store, *limited_jobs(1, "paused", name="mail", task="other"))
    store.promote(10)


def repair(store: Store) -> list[bytes]:
    """Check all waiting jobs, two at a time, and return those that were repaired."""
    repaired: list[bytes] = []
    last: bytes | None = FIRST_ID
    while last is not None:
        result = store.verify_waiting(last, 2)
        repaired += result.repaired
        last = result.last
    store.resolve_dependencies(100)
    return repaired


def delete_by_hand(bed: Bed, job_id: bytes) -> None:
    for table, column in (("ready", "job_id"), ("slot", "job_id"), ("job", "id")):
        bed.rows(f"delete from relet.{table} where {column} = {bed.literal(job_id)}")


def test_child_of_a_parent_that_was_deleted_by_hand_stops_waiting(store: Store, bed: Bed):
    parent = put_new(store)
    (child,) = put(store, after(parent, hold=True))
    delete_by_hand(bed, parent)
    assert repair(store) == [child]
    assert state_of(store, child) is State.CANCELLED


def test_repair_unblocks_a_child_job_that_still_waits_for_a_parent_that_already_failed(store: Store, bed: Bed):
    parent = put_new(store)
    (child,) = put(store, after(parent, need=ParentEnd.END))
    bed.rows(f"update relet.ready set flags = 0 where job_id = {bed.literal(parent)}")
    worker = Worker(store)
    worker.bury(worker.take())
    assert repair(store) == [child]
    assert state_of(store, child) is State.READY


def test_repair_corrects_a_wrong_count_of_unfinished_parent_jobs(store: Store, bed: Bed):
    (child,) = put(store, after(*put(store, *news(2))))
    worker = Worker(store)
    worker.end(worker.take())
    bed.rows(f"update relet.waiting set edges = 5 where job_id = {bed.literal(child)}")
    assert repair(store) == [child]
    assert state_of(store, child) is State.WAITING
    worker.end(worker.take())
    assert state_of(store, child) is State.READY


def test_repair_frees_the_concurrency_slot_of_a_manually_deleted_job(store: Store, bed: Bed):
    jobs = limited_jobs(3, "acme")
    admitted, first, _ = put(store, *jobs)
    delete_by_hand(bed, admitted)
    assert repair(store) == [first]
    assert states(store, jobs[1:]) == "rw"


def test_repair_unblocks_a_job_after_its_limit_was_deleted_with_raw_sql(store: Store, bed: Bed):
    store.pause_limit("stripe", "acme", None, "ann")
    (job_id,) = put(store, *limited_jobs(1, "acme"))
    bed.rows("delete from relet.gate where limit_name = 'stripe' and key = 'acme'")
    assert repair(store) == [job_id]
    assert state_of(store, job_id) is State.READY


def test_batch_with_wrong_counters_is_recounted_from_its_own_members(store: Store, bed: Bed):
    previous_batch, _, (cancelled,) = start_batch(store, news(1))
    store.cancel(cancelled, "", "ann", 0)
    batch, callbacks, _ = start_batch(store, news(1))
    bed.rows(f"update relet.batch set open = 2 where id = {bed.literal(batch)}")
    worker = Worker(store)
    worker.end(worker.take())

    assert store.verify_batch(previous_batch).repaired == (batch,)

    assert counts(store, batch) == (1, 0, 1, 0, 0)
    assert state_of(store, callbacks["success"]) is State.READY
