"""Jobs with the same order key run one at a time, in commit order."""

from typing import Any

import pytest

from relet.clock import SECOND
from relet.errors import UsageError
from relet.job.job import After, NewBatch, NewJob, Options, ParentEnd
from relet.rules.limits.limits import QueueRule
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.helpers import IDS, Worker, ids, new, put


def ordered(key: str = "k", *, continues: bool = False, **fields: Any) -> NewJob:
    return new(options=Options(order=key, order_continues=continues), **fields)


def drained(worker: Worker) -> list[bytes]:
    """Run every job that can run and return the ids. Assert that only one job is claimable at a time."""
    ran: list[bytes] = []
    while True:
        worker.store.resolve_dependencies(100)
        claims = worker.claim()
        if not claims:
            return ran
        (claim,) = claims
        worker.end(claim)
        ran.append(claim.job_id)


def test_jobs_with_one_order_key_run_in_enqueue_order_across_queues_tasks_and_priorities(store: Store, bed: Bed):
    jobs = [ordered(queue="b", priority=3), ordered(task="u"), new(options=Options(order="k", fair="x")), ordered()]
    line = put(store, *reversed(jobs)) + put(store, ordered(priority=3))
    assert drained(Worker(store, tasks=("t", "u"), queues=("default", "b"))) == line
    assert bed.rows("select key from relet.order_line") == bed.rows("select id from relet.order_arrival") == []


def test_delayed_job_blocks_later_jobs_with_the_same_order_key(store: Store, bed: Bed):
    line, worker = put(store, ordered(), ordered(delay_us=5 * SECOND), ordered()), Worker(store)
    assert drained(worker) == line[:1]
    bed.advance(5 * SECOND)
    store.promote(10)
    assert drained(worker) == line[1:]


def test_enqueuing_the_same_ordered_jobs_again_does_not_change_their_order(store: Store):
    jobs, worker = [ordered() for _ in range(4)], Worker(store)
    line = put(store, *jobs)
    worker.end(worker.take())
    put(store, *reversed(jobs))
    assert drained(worker) == line[1:]


def test_enqueueing_a_duplicate_does_not_change_the_order_in_which_jobs_run(store: Store):
    def keyed() -> NewJob:
        return new(options=Options(order="k", unique="u"))

    line = put(store, ordered(), keyed(), ordered())
    assert put(store, keyed()) == [line[1]]
    assert drained(Worker(store)) == line


def test_only_the_first_job_with_an_order_key_occupies_a_slot_of_a_concurrency_limit(store: Store, bed: Bed):
    store.set_limit("a", QueueRule(5), "ann")
    line = put(store, *[new(options=Options(order="k", gates=(("a", "", 1),))) for _ in range(3)])
    assert bed.rows("select job_id from relet.slot") == [(line[0],)]
    assert drained(Worker(store)) == line


@pytest.mark.parametrize("parent_first", [True, False])
def test_job_waits_for_its_dependency_and_for_earlier_jobs_with_its_order_key(store: Store, parent_first: bool):
    parent = new("p")
    _, *line = put(store, parent, ordered(), ordered(after=(After(parent.id),)), ordered())
    worker, other = Worker(store), Worker(store, tasks=("p",))
    ran = [] if parent_first else drained(worker)
    assert len(ran) <= 1
    other.end(other.take())
    assert ran + drained(worker) == line


def test_ordered_job_with_a_cancelled_parent_does_not_block_the_next_job(store: Store):
    (parent,) = put(store, new("p"))
    line = put(store, ordered(after=(After(parent),)), ordered())
    store.cancel(parent, "", "ann", 0)
    assert drained(Worker(store)) == line[1:]


def test_job_cannot_depend_on_a_later_job_with_the_same_order_key(store: Store):
    later = ordered()
    with pytest.raises(UsageError, match="wait for each other"):
        put(store, ordered(after=(After(later.id),)), later)


def test_batch_callback_runs_after_the_ordered_jobs_of_the_batch_have_finished(store: Store):
    batch = NewBatch(IDS.job())
    jobs = [*(new(options=Options(order="k", batch=batch.id.hex())) for _ in range(2)), new(after=(After(batch.id),))]
    store.enqueue(jobs, [batch])
    assert drained(Worker(store)) == [job.id for job in jobs]


def test_cleanup_keeps_a_dead_letter_that_still_blocks_later_jobs(store: Store, bed: Bed):
    line, worker = put(store, ordered(), ordered()), Worker(store)
    worker.bury(worker.take())
    store.resolve_dead(line[0], True, "ann", "")
    bed.advance(10 * SECOND)
    store.prune(SECOND, SECOND, 100)
    store.sweep_lines("", 10)
    assert worker.claim() == ()
    assert [row.head.id for row in store.insights.lines(blocked=True)] == line[:1]


@pytest.mark.parametrize("dies", [False, True])
def test_maintenance_unblocks_ordered_jobs_that_an_older_release_left_stuck(store: Store, bed: Bed, dies: bool):
    line, worker = put(store, ordered(continues=True), ordered()), Worker(store)
    bed.rows("update relet.ready set flags = 0")
    (worker.bury if dies else worker.end)(worker.take())
    assert store.verify_waiting(bytes(16), 10).repaired == ()
    assert worker.claim() == ()
    assert store.sweep_lines("", 10) is None
    assert ids(worker.claim()) == line[1:]


def test_jobs_keep_their_order_when_a_large_enqueue_is_split_into_several_sql_statements(store: Store, bed: Bed):
    line = put(store, *[ordered() for _ in range(2_100)][::-1]) + put(store, ordered(delay_us=1))
    assert [job_id for (job_id,) in bed.rows("select job_id from relet.waiting order by order_place")] == line[1:]


@pytest.mark.parametrize("before", [0, 1])
def test_retried_job_runs_before_a_dependent_job_with_the_same_order_key(store: Store, before: int):
    parent, worker = ordered(continues=True), Worker(store)
    _, *line = put(store, parent, *[ordered()] * before, ordered(after=(After(parent.id, hold=True),)), ordered())
    worker.bury(worker.take())
    store.retry_dead(parent.id, None, "ann")
    assert drained(worker) == [*line[:before], parent.id, *line[before:]]


def test_batch_callback_does_not_block_a_retried_job_with_the_same_order_key(store: Store):
    batch, worker = NewBatch(IDS.job()), Worker(store)
    member = new(options=Options(order="k", order_continues=True, batch=batch.id.hex()))
    other, callback = new("p", options=Options(batch=batch.id.hex())), ordered(after=(After(batch.id, ParentEnd.END),))
    store.enqueue([member, other, callback], [batch])
    worker.bury(worker.take())
    store.retry_dead(member.id, None, "ann")
    assert drained(Worker(store, tasks=("p",))) == [other.id]
    assert drained(worker) == [member.id, callback.id]


def test_retrying_ordered_jobs_does_not_deadlock_with_their_children(store: Store, bed: Bed):
    """Each of the two children has the order key of the other child's parent."""
    store.set_limit("a", QueueRule(1), "ann")
    parents = [new(options=Options(order=key, order_continues=True, gates=(("a", "", 1),))) for key in "kl"]
    children = [ordered(key, after=(After(one.id, hold=True),)) for key, one in zip("lk", parents, strict=True)]
    line, worker = put(store, *parents, *children), Worker(store)
    for _ in parents:
        worker.bury(worker.take())
    store.retry_many_dead(line[:2], "ann")
    for job_id in line[:2]:
        assert bed.rows("select job_id from relet.slot") == [(job_id,)]
        worker.end(worker.take())
    store.resolve_dependencies(10)
    assert sorted(ids(worker.claim())) == sorted(line[2:])


@pytest.mark.parametrize("by_batch", [False, True])
def test_retried_job_skips_ahead_when_a_dependent_job_is_added_later(store: Store, by_batch: bool):
    """All ordered jobs share one key. The retried job runs second, after the one that is already first."""
    batch, worker = NewBatch(IDS.job()), Worker(store)
    parent = new(options=Options(order="k", order_continues=True, batch=batch.id.hex()))
    store.enqueue([parent, new("p", options=Options(batch=batch.id.hex()))], [batch])
    head, behind = put(store, ordered(), ordered())
    worker.bury(worker.take())
    store.retry_dead(parent.id, None, "ann")
    put(store, new("p", after=(After(batch.id if by_batch else parent.id),)))
    assert drained(worker) == [head, parent.id, behind]
