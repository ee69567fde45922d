"""A parent with very many children notifies them in chunks.

Each child is notified once, whatever happens between chunks.
"""

from collections import Counter

import pytest

from relet.clock import SECOND
from relet.job.job import After, NewBatch, Options, ParentEnd
from relet.job.outcome import Ended
from relet.job.state import State
from relet.store.dependencies import consequences, resolve
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.helpers import IDS, Worker, decide, new, put

CHUNK_SIZE = 5
CHILDREN = 23


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lower the chunk size so that a few children already need several chunks."""
    for module in (consequences, resolve):
        monkeypatch.setattr(module, "MAX_CHILDREN_NOTIFIED", CHUNK_SIZE)


def parent_with_children(store: Store, count: int = CHILDREN, **after: object) -> tuple[bytes, list[bytes]]:
    parent = new()
    children = [new("child", after=(After(parent.id, **after),)) for _ in range(count)]  # type: ignore[arg-type]
    put(store, parent, *children)
    return parent.id, [child.id for child in children]


def states(store: Store, jobs: list[bytes]) -> Counter[State]:
    rows = [store.insights.job(job_id) for job_id in jobs]
    return Counter(row.state for row in rows if row is not None)


def finish_fan_out(store: Store) -> int:
    chunks = 0
    while store.continue_fan_out():
        chunks += 1
    return chunks


def test_many_dependent_jobs_become_ready_one_chunk_at_a_time(store: Store) -> None:
    _, children = parent_with_children(store)
    worker = Worker(store)
    worker.end(worker.take())
    assert states(store, children) == {State.READY: CHUNK_SIZE, State.WAITING: CHILDREN - CHUNK_SIZE}
    assert store.continue_fan_out()
    assert states(store, children)[State.READY] == 2 * CHUNK_SIZE
    assert finish_fan_out(store) == 3
    assert states(store, children) == {State.READY: CHILDREN}


def test_small_fan_out_becomes_ready_as_soon_as_the_parent_job_ends(store: Store) -> None:
    _, children = parent_with_children(store, CHUNK_SIZE)
    worker = Worker(store)
    worker.end(worker.take())
    assert states(store, children) == {State.READY: CHUNK_SIZE}
    assert not store.continue_fan_out()


def test_parent_with_many_children_does_not_delay_the_children_of_other_parents(store: Store) -> None:
    _, many = parent_with_children(store)
    _, few = parent_with_children(store, 2)
    worker = Worker(store)
    claims = worker.claim()
    worker.settle(*[decide(claim, Ended.SUCCESS) for claim in claims])
    assert states(store, few) == {State.READY: 2}
    finish_fan_out(store)
    assert states(store, many) == {State.READY: CHILDREN}


def test_cancelling_a_parent_cancels_all_its_children_and_grandchildren(store: Store) -> None:
    parent, children = parent_with_children(store)
    grandchildren = [new("grandchild", after=(After(child),)) for child in children]
    put(store, *grandchildren)
    store.cancel(parent, "enough", "ann", SECOND)
    finish_fan_out(store)
    descendants = [*children, *(job.id for job in grandchildren)]
    assert states(store, descendants) == {State.CANCELLED: 2 * CHILDREN}


def test_cancelling_the_first_job_of_a_long_chain_cancels_the_rest_in_chunks(store: Store) -> None:
    first = new()
    chain = [first]
    for _ in range(CHILDREN):
        chain.append(new(after=(After(chain[-1].id),)))
    put(store, *chain)
    store.cancel(first.id, "enough", "ann", SECOND)
    links = [job.id for job in chain[1:]]
    assert states(store, links) == {State.CANCELLED: CHUNK_SIZE, State.WAITING: CHILDREN - CHUNK_SIZE}
    finish_fan_out(store)
    assert states(store, links) == {State.CANCELLED: CHILDREN}


def test_retrying_a_dead_job_does_not_stop_the_cancellation_of_its_dependents(store: Store) -> None:
    parent, children = parent_with_children(store)
    held = new("child", after=(After(parent, hold=True),))
    put(store, held)
    worker = Worker(store)
    worker.bury(worker.take())
    assert states(store, children)[State.CANCELLED] == CHUNK_SIZE
    assert store.retry_dead(parent, None, "ann")
    assert states(store, children) == {State.CANCELLED: CHILDREN}
    late = new("child", after=(After(parent),))
    put(store, late)
    worker.end(worker.take())
    assert states(store, [held.id, late.id]) == {State.READY: 2}


def test_deleting_dead_parent_cancels_all_waiting_children(store: Store) -> None:
    parent, children = parent_with_children(store, hold=True)
    worker = Worker(store)
    worker.bury(worker.take())
    assert states(store, children) == {State.WAITING: CHILDREN}
    assert store.delete_dead(parent)
    finish_fan_out(store)
    assert states(store, children) == {State.CANCELLED: CHILDREN}


def test_batch_finishes_when_the_common_parent_of_its_jobs_is_cancelled(store: Store) -> None:
    parent, batch = new(), NewBatch(IDS.job())
    options = Options(batch=batch.id.hex())
    members = [new("child", after=(After(parent.id),), options=options) for _ in range(CHILDREN)]
    callback = new("callback", after=(After(batch.id, ParentEnd.END),))
    store.enqueue([parent, *members, callback], [batch])
    store.cancel(parent.id, "enough", "ann", SECOND)
    assert states(store, [callback.id]) == {State.WAITING: 1}
    finish_fan_out(store)
    assert states(store, [callback.id]) == {State.READY: 1}
    row = store.insights.batch(batch.id)
    assert row is not None
    assert (row.open, row.cancelled) == (0, CHILDREN)


def test_successful_batch_unblocks_a_large_number_of_dependent_jobs(store: Store) -> None:
    batch = NewBatch(IDS.job())
    member = new(options=Options(batch=batch.id.hex()))
    waiting = [new("child", after=(After(batch.id),)) for _ in range(CHILDREN)]
    failure = new("child", after=(After(batch.id, ParentEnd.FAILURE),))
    store.enqueue([member, *waiting, failure], [batch])
    worker = Worker(store)
    worker.end(worker.take())
    finish_fan_out(store)
    assert states(store, [job.id for job in waiting]) == {State.READY: CHILDREN}
    assert states(store, [failure.id]) == {State.CANCELLED: 1}


def test_child_jobs_can_be_added_or_cancelled_just_after_their_parent_finishes(store: Store) -> None:
    parent, children = parent_with_children(store)
    worker = Worker(store)
    worker.end(worker.take())
    store.cancel(children[-1], "not this one", "ann", SECOND)
    late = new("child", after=(After(parent),))
    put(store, late)
    assert store.verify_waiting(bytes(16), 100).repaired == ()
    finish_fan_out(store)
    runner = Worker(store, tasks=("child",))
    taken = [claim.job_id for claim in runner.claim(100)]
    assert sorted(taken) == sorted([*children[:-1], late.id])


def test_another_process_finishes_unblocking_dependent_jobs_after_a_worker_dies(bed: Bed, store: Store) -> None:
    _, children = parent_with_children(store)
    worker = Worker(store)
    worker.end(worker.take())
    store.close()
    other = bed.open()
    assert finish_fan_out(other) == 4
    assert states(other, children) == {State.READY: CHILDREN}
