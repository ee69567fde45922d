"""Jobs that combine parents, order keys, batches and unique keys never wait for each other in a cycle."""

import pytest
from msgspec.structs import replace

from relet.clock import HOUR, SECOND
from relet.errors import UniqueConflict
from relet.job.job import After, NewBatch, NewJob, Options, ParentEnd
from relet.job.state import State
from relet.rules.limits.customer import hold_name
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.contract.test_dependencies import state_of
from tests.store.helpers import IDS, Worker, new, put


def job(*parents: NewJob | NewBatch, unique: str | None = None, order: str | None = None) -> NewJob:
    return new(options=Options(unique=unique, order=order), after=tuple(After(parent.id) for parent in parents))


def in_batch(member: NewJob, batch: NewBatch) -> NewJob:
    return replace(member, options=replace(member.options, batch=batch.id.hex()))


def ids_of(*jobs: NewJob) -> list[bytes]:
    return [one.id for one in jobs]


def run_all(store: Store) -> list[bytes]:
    """Run jobs until none is ready, and return their ids in order. Fail if two jobs are ever ready together."""
    worker = Worker(store)
    ran: list[bytes] = []
    while True:
        store.resolve_dependencies(100)
        claims = worker.claim()
        if not claims:
            return ran
        (claim,) = claims
        worker.end(claim)
        ran.append(claim.job_id)


@pytest.mark.parametrize("how", ["separate calls", "one call", "one transaction"])
def test_job_is_not_deduplicated_if_that_would_create_a_dependency_cycle(store: Store, how: str):
    """The parent of the duplicate is ordered after the existing job."""
    edits = [[save := job(order="doc"), job(save, unique="index", order="doc")] for _ in range(4)]
    jobs = [one for edit in edits for one in edit]
    transaction = store.begin() if how == "one transaction" else None
    for call in [jobs] if how == "one call" else edits:
        (transaction.store if transaction else store).enqueue(call)
    if transaction:
        transaction.commit()

    assert run_all(store) == ids_of(*jobs)


def test_duplicate_jobs_stay_separate_if_merging_them_would_deadlock(store: Store):
    """Its parent comes after a child of the existing job with the same order key."""
    first = job(unique="k")
    child, behind = job(first, order="line"), job(order="line")
    put(store, first, job_ahead := job(first, order="line"), child, behind)
    put(store, second := job(behind, unique="k"))

    assert run_all(store) == ids_of(first, job_ahead, child, behind, second)


def test_duplicate_is_merged_when_its_dependency_cannot_cause_a_deadlock(store: Store):
    """The parent of the duplicate is ordered before the existing job."""
    head, parent, first = job(order="line"), job(order="line"), job(unique="k", order="line")
    put(store, head, parent, first)

    assert put(store, job(parent, unique="k", order="line")) == [first.id]
    assert run_all(store) == ids_of(head, parent, first)


def test_parent_job_and_child_job_both_run_when_the_parent_is_enqueued_twice(store: Store):
    parent = job(unique="k")
    child = job(parent, order="line")
    put(store, child, job(unique="k", order="line"), parent)

    assert run_all(store) == ids_of(parent, child)


@pytest.mark.parametrize("rerun", [False, True])
def test_batch_callback_can_share_a_unique_key_with_a_job_in_the_batch(store: Store, rerun: bool):
    batch = NewBatch(IDS.job())
    member, callback = in_batch(job(unique="k"), batch), replace(job(batch, unique="k"), rerun=rerun)
    store.enqueue([member, callback], [batch])

    assert run_all(store) == ids_of(member, callback)


def test_every_job_of_a_chain_runs_even_if_all_have_the_same_unique_key(store: Store):
    chain = [job(unique="k")]
    for _ in range(4):
        chain.append(job(chain[-1], unique="k"))
    put(store, *chain)

    assert run_all(store) == ids_of(*chain)


def test_replacement_job_waits_for_the_earlier_job_with_its_unique_key(store: Store):
    """The job that it replaces was a duplicate that depended on that earlier job."""
    put(store, first := job(unique="k"), job(first, unique="k"))
    put(store, replacement := replace(job(unique="k"), on_conflict="replace"))

    assert run_all(store) == ids_of(first, replacement)


def test_expired_ordered_job_can_be_enqueued_again_without_a_deadlock(bed: Bed, store: Store):
    """The expired job has a child with the same order key."""
    expiring = new(options=Options(unique="k", order="line", expires_us=SECOND))
    put(store, expiring, child := job(expiring, order="line"))
    bed.advance(HOUR)
    put(store, again := job(unique="k", order="line"))

    assert run_all(store) == ids_of(expiring, child, again)


def test_dead_job_can_be_retried_while_a_duplicate_waits_behind_it(store: Store):
    worker = Worker(store)
    put(store, head := job(unique="k", order="line"))
    worker.bury(worker.take())
    put(store, behind := job(unique="k", order="line"))

    assert store.retry_dead(head.id, None, "ann")
    worker.bury(worker.take())
    assert store.retry_many_dead([head.id], "ann") == [head.id]
    assert put(store, job(unique="k", order="line")) == [behind.id]
    store.release_line(head.id)
    assert run_all(store) == ids_of(head, behind)


def test_dead_job_can_be_retried_although_a_dependent_job_shares_its_unique_key(store: Store):
    worker = Worker(store)
    put(store, parent := job(unique="k"))
    worker.bury(worker.take())
    put(store, child := new(unique="k", after=(After(parent.id, hold=True),)))

    assert store.retry_dead(parent.id, None, "ann")
    assert run_all(store) == ids_of(parent, child)


def test_dead_job_cannot_be_retried_while_another_job_has_its_unique_key(bed: Bed, store: Store):
    worker = Worker(store)
    put(store, first := job(unique="k"))
    claim = worker.take()
    put(store, next_run := replace(job(unique="k"), rerun=True))
    worker.bury(claim)

    with pytest.raises(UniqueConflict):
        store.retry_dead(first.id, None, "ann")
    assert store.retry_many_dead([first.id], "ann") == []
    assert bed.rows("select job_id from relet.unique_key") == [(next_run.id,)]


def test_adding_a_dependency_to_a_paused_job_does_not_leave_it_stuck(store: Store):
    held = new(unique="k", args='{"customer":"acme"}')
    put(store, held)
    store.put_hold("customer", "acme", "", None, "ann", "")
    assert store.park([held.id], hold_name("customer", "acme"))
    put(store, parent := job(), job(parent, unique="k"))
    store.end_hold(hold_name("customer", "acme"))

    assert run_all(store) == ids_of(parent, held)


class FailedBatch:
    """A batch whose two jobs are dead, with a held child, a child that runs after any outcome, and a plain child."""

    def __init__(self, store: Store) -> None:
        self.batch = NewBatch(IDS.job())
        self.worker = Worker(store)
        members = [in_batch(job(), self.batch) for _ in range(2)]
        self.dead = ids_of(*members)
        self.held, self.any_outcome, self.plain = self.child(hold=True), self.child(ParentEnd.END), self.child()
        store.enqueue([*members, self.held, self.any_outcome, self.plain], [self.batch])
        for claim in self.worker.claim():
            self.worker.bury(claim)

    def child(self, need: ParentEnd = ParentEnd.SUCCESS, *, hold: bool = False) -> NewJob:
        return new("child", after=(After(self.batch.id, need, hold),))


def test_job_waiting_for_a_failed_batch_becomes_ready_once_all_retries_succeed(store: Store):
    failed = FailedBatch(store)
    put(store, late := failed.child(hold=True))
    assert state_of(store, failed.plain.id) is State.CANCELLED
    assert [parent.outcome for parent in store.insights.results(failed.any_outcome.id)] == ["failed"]

    for dead in failed.dead:
        assert store.verify_waiting(bytes(16), 100).repaired == ()
        store.retry_dead(dead, None, "ann")
        assert [state_of(store, child.id) for child in (failed.held, late)] == [State.WAITING] * 2
        failed.worker.end(failed.worker.take())

    assert [state_of(store, child.id) for child in (failed.held, late)] == [State.READY] * 2


def test_dependent_job_waits_while_a_failed_batch_is_being_retried(store: Store):
    failed = FailedBatch(store)
    store.retry_many_dead(failed.dead, "ann")
    put(store, child := failed.child())
    assert state_of(store, child.id) is State.WAITING

    for claim in failed.worker.claim():
        failed.worker.end(claim)
    assert state_of(store, child.id) is State.READY


@pytest.mark.parametrize("how", ["delete", "delete during a retry", "cancel"])
def test_job_waiting_for_a_batch_is_cancelled_once_the_batch_can_no_longer_succeed(store: Store, how: str):
    """A dead job of the batch is deleted or cancelled."""
    failed = FailedBatch(store)
    given_up, other = failed.dead
    if how == "cancel":
        store.retry_dead(given_up, None, "ann")
        store.cancel(given_up, "", "ann", 0)
    elif how == "delete":
        store.delete_dead(given_up)
    else:
        store.retry_dead(other, None, "ann")
        store.delete_dead(given_up)
        failed.worker.end(failed.worker.take())
    put(store, late := failed.child(hold=True))

    assert [state_of(store, child.id) for child in (failed.held, late)] == [State.CANCELLED] * 2


def test_deleting_a_dead_job_cancels_the_jobs_waiting_for_its_batch(store: Store):
    other, failed = FailedBatch(store), FailedBatch(store)
    store.delete_dead(failed.dead[0])
    put(store, late := other.child(hold=True))

    assert state_of(store, failed.held.id) is State.CANCELLED
    assert [state_of(store, child.id) for child in (other.held, late)] == [State.WAITING] * 2


def test_batch_callback_is_not_dropped_as_a_duplicate_of_a_batch_member(store: Store):
    batch, worker = NewBatch(IDS.job()), Worker(store)
    store.enqueue([in_batch(job(), batch), member := in_batch(job(unique="k"), batch)], [batch])
    worker.end(worker.take())
    put(store, callback := job(batch, unique="k"))

    assert run_all(store) == ids_of(member, callback)


def test_unique_job_can_be_replaced_while_it_waits_behind_other_ordered_jobs(store: Store):
    put(store, parent := job(), child := job(parent, order="line"), job(unique="k", order="line"))
    put(store, replacement := replace(job(unique="k", order="line"), on_conflict="replace"))

    assert run_all(store) == ids_of(parent, child, replacement)


@pytest.mark.parametrize("order", ["line", None])
def test_duplicates_never_overlap_when_the_one_between_them_is_cancelled(store: Store, order: str | None):
    """The first job is running, the second is cancelled, and the third must still wait for the first."""
    worker = Worker(store)
    put(store, first := job(unique="k"))
    running = worker.take()
    put(store, head := job(order="line"), second := job(first, unique="k"), job(second))
    third = replace(job(unique="k", order=order), after=(After(second.id, ParentEnd.END),))
    transaction = store.begin()
    transaction.store.enqueue([third])
    transaction.store.cancel(second.id, "not needed", "ann", 0)
    transaction.commit()

    assert run_all(store) == ids_of(head)
    worker.end(running)
    assert run_all(store) == ids_of(third)
