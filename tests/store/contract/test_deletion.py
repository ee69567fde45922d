"""Pruning and explicit deletions keep the same jobs and batches: those that an unfinished job still needs."""

from collections.abc import Callable
from contextlib import suppress

import pytest

from relet.clock import DAY
from relet.errors import Refused
from relet.formats.ids import id_text
from relet.job.job import After, NewBatch, Options, ParentEnd
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.helpers import IDS, Worker, new, put, put_new

Delete = Callable[[bytes], bool]


@pytest.fixture(params=["prune", "delete"])
def deletes(request: pytest.FixtureRequest, bed: Bed, store: Store) -> Delete:
    """Provide a function that tries to delete a job in one of the two ways, and returns whether the job is gone."""

    def delete(job_id: bytes) -> bool:
        if request.param == "prune":
            store.resolve_dead(job_id, True, "ann", "")
            bed.advance(9 * DAY)
            store.prune(DAY, DAY, 100)
        else:
            with suppress(Refused):
                _ = store.delete_dead(job_id) or store.delete_job(job_id)
        return store.insights.job(job_id) is None

    return delete


def worker_of(store: Store, task: str = "t") -> Worker:
    return Worker(store, tasks=(task,), lease_us=100 * DAY)


@pytest.mark.parametrize("outcome", ["succeeded", "dead"])
def test_idempotency_key_lasts_as_long_as_its_job(store: Store, deletes: Delete, outcome: str):
    first, worker = put_new(store, idempotency_key="k"), worker_of(store)
    (worker.bury if outcome == "dead" else worker.end)(worker.take())
    assert store.enqueue([new(idempotency_key="k")]) == [(first, False)]

    assert deletes(first)

    second = new(idempotency_key="k")
    assert store.enqueue([second]) == [(second.id, True)]


@pytest.mark.parametrize("state", ["waiting", "scheduled", "running", "dead"])
def test_parent_job_cannot_be_deleted_while_its_child_is_unfinished_or_dead(store: Store, deletes: Delete, state: str):
    parent, worker, child_worker = put_new(store), worker_of(store), worker_of(store, "child")
    options = Options(gates=(("undeclared", "", 1),) if state == "waiting" else ())
    delay_us = 99 * DAY if state == "scheduled" else 0
    child = put_new(store, "child", after=(After(parent),), options=options, delay_us=delay_us)
    worker.end(worker.take())
    if state in ("running", "dead"):
        claim = child_worker.take()
        assert not deletes(parent)
        child_worker.bury(claim) if state == "dead" else child_worker.fail(claim)

    assert not deletes(parent)
    store.delete_dead(child) if state == "dead" else store.cancel(child, "", "ann", 0)
    assert deletes(parent)


def test_dead_parent_cannot_be_deleted_until_its_child_has_finished(store: Store, deletes: Delete):
    """The child is set to run however its parent ends."""
    parent, worker = put_new(store), worker_of(store)
    put_new(store, after=(After(parent, ParentEnd.END),))
    worker.bury(worker.take())

    assert not deletes(parent)
    worker.end(worker.take())
    assert deletes(parent)


def test_jobs_of_a_batch_cannot_be_deleted_while_its_callback_is_a_dead_letter(store: Store, deletes: Delete):
    batch, worker = NewBatch(IDS.job()), worker_of(store)
    member, callback = new(options=Options(batch=batch.id.hex())), new(after=(After(batch.id, ParentEnd.END),))
    store.enqueue([member, callback], [batch])
    worker.end(worker.take())
    worker.bury(worker.take())

    assert not deletes(member.id)
    assert store.insights.members(batch.id) == [member.id]
    store.delete_dead(callback.id)
    assert deletes(member.id)


def test_finished_job_can_be_deleted_while_a_newer_job_with_its_unique_key_is_pending(store: Store, deletes: Delete):
    first, worker = put_new(store, unique="k"), worker_of(store)
    claim = worker.take()
    put(store, new(unique="k", rerun=True))
    worker.end(claim)

    assert deletes(first)


def test_error_for_deleting_a_parent_job_names_the_child_that_still_needs_it(store: Store):
    parent, worker = put_new(store), worker_of(store)
    child = put_new(store, after=(After(parent),))
    worker.end(worker.take())

    with pytest.raises(Refused, match=f"still needed by job {id_text(child)}"):
        store.delete_job(parent)


def test_unfinished_batch_does_not_prevent_deleting_an_unrelated_job(store: Store, deletes: Delete):
    outsider, batch, worker = put_new(store), NewBatch(IDS.job()), worker_of(store)
    store.enqueue([new(options=Options(batch=batch.id.hex())), new(after=(After(batch.id),))], [batch])
    worker.end(worker.take())

    assert deletes(outsider)
