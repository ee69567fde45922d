"""Queue limits combined with dependencies: a parent or batch member takes and frees a slot like any other job."""

import pytest

from relet.job.job import After, NewBatch, NewJob, Options
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.job.state import State
from relet.rules.limits.limits import QueueRule
from relet.store.port.store import Store
from tests.store.contract.test_queue_limits import Limited
from tests.store.helpers import IDS, Worker, decide, ids, new, news, put


def _limited(store: Store, concurrency: int = 1) -> Limited:
    store.limit_queue("default", QueueRule(concurrency=concurrency), "ann")
    return Limited(store)


def _put_special(store: Store, kind: str) -> NewJob:
    """Enqueue a job whose state row has a flag, because the job is a parent or a batch member."""
    if kind == "batch":
        batch = NewBatch(IDS.job(), "")
        job = new(options=Options(batch=batch.id.hex()))
        store.enqueue([job], [batch])
        return job
    job = new()
    child = new("child", queue="other", after=(After(job.id),))
    if kind == "parent":
        put(store, job, child)
    else:
        put(store, job)
    return job


@pytest.mark.slow
@pytest.mark.parametrize("ended", [Ended.SUCCESS, Ended.FAILURE, Ended.REJECT, Ended.CANCEL])
@pytest.mark.parametrize("kind", ["parent", "batch"])
def test_finished_job_frees_its_concurrency_slot_even_if_it_has_dependents_or_a_batch(
    store: Store, kind: str, ended: Ended
):
    job = _put_special(store, kind)
    put(store, *news(2))
    worker = _limited(store)
    claim = worker.take()
    assert claim.job_id == job.id
    assert worker.claim() == ()

    assert worker.end(claim, ended) is SettleAnswer.ACCEPTED

    assert len(worker.claim()) == 1
    assert worker.claim() == ()


def test_finished_parent_job_frees_its_concurrency_slot_and_unblocks_its_child(store: Store):
    parent, *others = put(store, *news(3))
    worker = _limited(store, 2)
    claims = worker.claim()
    child = new("child", queue="other", after=(After(parent),))
    put(store, child)

    assert worker.settle(*[decide(claim, Ended.SUCCESS) for claim in claims]) == (SettleAnswer.ACCEPTED,) * 2

    row = store.insights.job(child.id)
    assert row is not None
    assert row.state is State.READY
    assert ids(worker.claim()) == others[1:]


def test_child_jobs_obey_the_queue_concurrency_limit_after_their_parents_finish(store: Store):
    parents = put(store, *news(2, queue="other"))
    children = put(store, *[new(after=(After(parent),)) for parent in parents])
    worker, free = _limited(store), Worker(store, queues=("other",))

    for claim in free.claim():
        free.end(claim)

    (first,) = worker.claim()
    assert worker.claim() == ()
    worker.end(first)
    assert {first.job_id, worker.take().job_id} == set(children)
    assert worker.claim() == ()
