"""Merging or replacing a unique job changes only that job's dependencies, and each call keeps its own conditions."""

import pytest

from relet.clock import SECOND
from relet.errors import UniqueConflict
from relet.job.job import After, NewBatch, Options, ParentEnd
from relet.job.outcome import Ended
from relet.job.state import State
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_batches import start_batch
from tests.store.contract.test_dependencies import after, state_of
from tests.store.contract.test_order_keys import drained
from tests.store.helpers import IDS, Worker, ids, new, news, put, put_new


def states(store: Store, *job_ids: bytes) -> list[State]:
    store.resolve_dependencies(100)
    return [state_of(store, job_id) for job_id in job_ids]


def test_failed_parent_cancels_only_the_children_that_need_it_to_succeed(store: Store):
    """One child was enqueued a second time without the dependency, so it still runs."""
    parent = put_new(store)
    merged, sibling = put(store, after(parent, unique="k"), after(parent))
    assert put_new(store, "child", unique="k") == merged
    worker = Worker(store)
    worker.bury(worker.take())
    assert states(store, merged, sibling) == [State.READY, State.CANCELLED]


def test_job_enqueued_once_for_success_and_once_for_failure_runs_when_its_parent_fails(store: Store):
    """The dependencies of unrelated jobs make no difference."""
    parent, unrelated = put(store, *news(2))
    merged, _ = put(store, after(parent, unique="k"), after(unrelated))
    put(store, after(parent, need=ParentEnd.FAILURE, unique="k"))
    worker = Worker(store)
    worker.bury(worker.take())
    assert states(store, merged) == [State.READY]


@pytest.mark.parametrize(
    ("need", "outcomes", "expected"),
    [
        (ParentEnd.SUCCESS, "-+-+", State.CANCELLED),
        (ParentEnd.SUCCESS, "++-+", State.READY),
        (ParentEnd.SUCCESS, "-+++", State.READY),
        (ParentEnd.FAILURE, "+-+-", State.CANCELLED),
        (ParentEnd.FAILURE, "--+-", State.READY),
    ],
)
def test_job_enqueued_twice_runs_if_the_dependencies_of_either_call_are_met(
    store: Store, need: ParentEnd, outcomes: str, expected: State
):
    """The first call names two parents and the second call two others. In `outcomes`, + is a success."""
    parents = put(store, *news(4))
    put(store, after(parents[0], need=ParentEnd.END), after(parents[2], need=need))
    (merged,) = put(store, after(*parents[:2], need=need, unique="k"))
    put(store, after(*parents[2:], need=need, unique="k"))
    worker = Worker(store)
    for claim, outcome in zip(worker.claim(), outcomes, strict=True):
        worker.end(claim, Ended.SUCCESS if outcome == "+" else Ended.REJECT)
    assert states(store, merged) == [expected]


@pytest.mark.parametrize("kind", ["job", "batch"])
def test_duplicate_is_refused_if_the_running_job_started_too_early(store: Store, bed: Bed, kind: str):
    """The duplicate must run after a parent that finished only when the existing job was already running."""
    early, late = (put_new(store) if kind == "job" else start_batch(store, news(1))[0] for _ in range(2))
    worker = Worker(store)
    worker.end(worker.take())
    running = put_new(store, "child", unique="k")
    Worker(store, tasks=("child",)).take()
    bed.advance(SECOND)
    worker.end(worker.take())

    assert put(store, after(early, unique="k")) == [running]
    with pytest.raises(UniqueConflict, match="already running"):
        put(store, after(late, unique="k"))


def test_unique_job_waits_while_a_job_in_its_parent_batch_is_retried(store: Store):
    """The dependency on the batch comes from the second enqueue call."""
    batch, _, (member,) = start_batch(store, news(1))
    worker = Worker(store)
    worker.bury(worker.take())
    store.retry_dead(member, None, "ann")
    merged = put_new(store, "child", unique="k")
    put(store, after(batch, unique="k"))
    assert states(store, merged) == [State.WAITING]
    worker.end(worker.take())
    assert states(store, merged) == [State.READY]


def test_replacement_job_does_not_inherit_the_dependencies_of_the_replaced_job(store: Store):
    parents = put(store, new(), new(unique="k"), new("child", unique="a"), new("child", unique="z"))
    put(store, after(*parents, unique="k"))
    assert states(store, put_new(store, "child", unique="k", on_conflict="replace")) == [State.READY]


def test_replacing_one_member_of_a_batch_keeps_the_other_members(store: Store):
    batch = NewBatch(IDS.job())
    replaced, kept = (new(options=Options(batch=batch.id.hex(), unique=key)) for key in "ab")
    store.enqueue([replaced, kept], [batch])
    replacement = put_new(store, unique="a", on_conflict="replace")
    assert store.insights.members(batch.id) == [kept.id, replacement]


def test_jobs_of_different_tasks_can_share_a_unique_key_without_blocking_each_other(store: Store):
    put_new(store, "earlier", unique="k")
    put_new(store, unique="k")
    worker = Worker(store)
    claim = worker.take()
    rerun = put_new(store, unique="k", rerun=True)
    later = new("later", unique="k", delay_us=SECOND, on_conflict="replace")
    assert put(store, later) == [later.id]
    worker.end(claim)
    assert ids(worker.claim()) == [rerun]


def test_retrying_a_dead_unique_job_does_not_free_unrelated_unique_keys(store: Store):
    """The retried job takes its own key back from a job that depends on it."""
    bystander = put_new(store, "u", unique="other")
    retried, worker = put_new(store, unique="k"), Worker(store)
    worker.bury(worker.take())
    waiting = put_new(store, unique="k", after=(After(retried, hold=True),))

    assert store.retry_dead(retried, None, "ann")

    assert put_new(store, "u", unique="other") == bystander
    assert drained(worker) == [retried, waiting]


def test_explanation_tells_a_rerun_from_a_dependent_job(store: Store):
    """Both wait for the same running job."""
    running = put_new(store, unique="k")
    Worker(store).take()
    rerun, child = put(store, new(unique="k", rerun=True), after(running))
    for job_id in (rerun, child):
        situation = store.insights.why(job_id)
        assert situation is not None
        assert [parent.is_previous_run for parent in situation.dependencies] == [job_id == rerun]
