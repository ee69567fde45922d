"""Cancelling and deleting jobs."""

import pytest

from relet.clock import SECOND
from relet.job.job import After, NewJob
from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.job.state import State
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.helpers import IDS, Worker, new, put, put_new


def cancel(store: Store, job_id: bytes, reason: str = "not wanted", by: str = "ann") -> State | None:
    return store.cancel(job_id, reason, by, 20 * SECOND)


def state(store: Store, job_id: bytes) -> State:
    found = store.insights.job(job_id)
    assert found is not None
    return found.state


@pytest.mark.parametrize(("delay_us", "found"), [(0, State.READY), (60 * SECOND, State.SCHEDULED)])
def test_pending_job_is_cancelled_immediately_with_reason(store: Store, delay_us: int, found: State) -> None:
    job_id = put_new(store, delay_us=delay_us)
    assert cancel(store, job_id) is found
    job = store.insights.job(job_id)
    assert job is not None
    assert (job.state, job.error, job.epoch, job.worker) == (State.CANCELLED, "not wanted", 0, None)
    assert Worker(store).claim() == ()


def test_cancelling_a_job_that_has_not_started_leaves_no_cancel_request_in_the_database(bed: Bed, store: Store) -> None:
    cancel(store, put_new(store))
    assert bed.rows("select * from relet.control") == []


def test_unique_key_of_a_cancelled_job_can_be_used_by_a_new_job(store: Store) -> None:
    first = put_new(store, unique="k")
    cancel(store, first)
    second = new(unique="k")
    assert put(store, second) == [second.id]


def test_cancel_does_not_affect_other_jobs(store: Store) -> None:
    first, second = put_new(store, unique="a"), put_new(store, unique="b")
    later = put_new(store, delay_us=SECOND)
    cancel(store, first)
    assert state(store, second) is State.READY
    assert state(store, later) is State.SCHEDULED
    assert put(store, new(unique="b")) == [second]


def test_cancelling_running_job_notifies_its_worker(store: Store) -> None:
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()
    assert cancel(store, job_id) is State.RUNNING
    (control,) = store.poll_session(worker.id).controls
    assert control == (job_id, "cancel", "not wanted", 20 * SECOND)
    assert worker.renew().controls == (control,)
    assert worker.end(claim, Ended.CANCEL, error=control.reason) is SettleAnswer.ACCEPTED
    assert state(store, job_id) is State.CANCELLED


def test_cancelling_a_running_job_twice_keeps_the_first_reason(store: Store) -> None:
    job_id = put_new(store)
    worker = Worker(store)
    worker.take()
    cancel(store, job_id, "first")
    assert cancel(store, job_id, "second") is State.RUNNING
    assert [control.reason for control in store.poll_session(worker.id).controls] == ["first"]


def test_job_cancelled_twice_keeps_the_first_cancellation_reason(store: Store) -> None:
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()
    cancel(store, job_id, "first")
    worker.fail(claim)
    assert cancel(store, job_id, "second") is State.SCHEDULED
    job = store.insights.job(job_id)
    assert job is not None
    assert (job.state, job.error, job.epoch, job.attempt) == (State.CANCELLED, "first", 1, 1)


def test_job_with_a_cancel_request_is_cancelled_instead_of_requeued_when_its_worker_dies(
    bed: Bed, store: Store
) -> None:
    job_id = put_new(store)
    Worker(store, "dies").take()
    cancel(store, job_id)
    bed.advance(100 * SECOND)
    (gone,) = store.reclaim_expired()
    assert (gone.returned, gone.cancelled) == (0, 1)
    assert state(store, job_id) is State.CANCELLED


def test_cancel_request_still_applies_after_the_worker_returns_the_job_to_the_queue(store: Store) -> None:
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()
    cancel(store, job_id)
    worker.end(claim, Ended.RELEASE)
    assert worker.take().cancel == "not wanted"


def test_maintenance_cancels_requeued_jobs_with_pending_cancel_request(bed: Bed, store: Store) -> None:
    failed, released, running = put_new(store), put_new(store, unique="k"), put_new(store)
    worker = Worker(store)
    claims = {claim.job_id: claim for claim in worker.claim()}
    for job_id in claims:
        cancel(store, job_id)
    worker.fail(claims[failed])
    worker.end(claims[released], Ended.RELEASE)
    assert store.honour_cancels(10) == 2
    assert [state(store, job_id) for job_id in (failed, released, running)] == [
        State.CANCELLED,
        State.CANCELLED,
        State.RUNNING,
    ]
    assert bed.rows("select job_id from relet.control") == [(running,)]
    assert bed.rows("select * from relet.unique_key") == []
    assert store.honour_cancels(10) == 0


def test_maintenance_applies_pending_cancel_requests_in_batches_of_the_given_size(store: Store) -> None:
    put(store, *(new() for _ in range(3)))
    worker = Worker(store)
    for claim in worker.claim():
        cancel(store, claim.job_id)
        worker.fail(claim)
    assert [store.honour_cancels(2), store.honour_cancels(2)] == [2, 1]


@pytest.mark.parametrize("ended", [State.SUCCEEDED, State.CANCELLED, State.DEAD])
def test_cancel_leaves_finished_job_unchanged(bed: Bed, store: Store, ended: State) -> None:
    job_id = _ended(store, ended)
    before = store.insights.job(job_id)
    assert cancel(store, job_id, "too late") is ended
    assert store.insights.job(job_id) == before
    assert bed.rows("select * from relet.control") == []


def test_cancel_request_is_removed_when_the_running_job_succeeds_anyway(bed: Bed, store: Store) -> None:
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()
    cancel(store, job_id)
    worker.end(claim)
    assert cancel(store, job_id) is State.SUCCEEDED
    assert bed.rows("select * from relet.control") == []


def test_cancelling_unknown_job_returns_none_and_writes_nothing(bed: Bed, store: Store) -> None:
    assert cancel(store, IDS.job()) is None
    assert bed.rows("select * from relet.control") == []


def test_cancelling_a_job_a_second_time_reports_that_it_is_already_cancelled(store: Store) -> None:
    job_id = put_new(store)
    assert [cancel(store, job_id), cancel(store, job_id)] == [State.READY, State.CANCELLED]


def test_nul_and_invalid_unicode_characters_in_the_cancel_reason_are_replaced(store: Store) -> None:
    job_id = put_new(store)
    cancel(store, job_id, "a\0b\ud800c")
    job = store.insights.job(job_id)
    assert job is not None
    assert job.error == "a\ufffdb\ufffdc"


@pytest.mark.parametrize("ended", [State.SUCCEEDED, State.CANCELLED])
def test_deleting_a_finished_job_also_deletes_its_attempt_history(bed: Bed, store: Store, ended: State) -> None:
    job_id = _ended(store, ended)
    assert store.delete_job(job_id) is ended
    assert store.insights.job(job_id) is None
    for table in ("job", "finished", "attempt"):
        assert bed.rows(f"select * from relet.{table}") == []
    assert store.delete_job(job_id) is None


def test_delete_job_leaves_unfinished_jobs_and_dead_letters_in_place(store: Store) -> None:
    waiting, later = put_new(store), put_new(store, delay_us=SECOND)
    dead = _ended(store, State.DEAD, task="u")
    assert store.delete_job(waiting) is State.READY
    assert store.delete_job(later) is State.SCHEDULED
    assert store.delete_job(dead) is State.DEAD
    Worker(store).take()
    assert store.delete_job(waiting) is State.RUNNING
    assert all(store.insights.job(job_id) for job_id in (waiting, later, dead))


def _ended(store: Store, how: State, task: str = "t") -> bytes:
    job: NewJob = new(task)
    put(store, job)
    worker = Worker(store, tasks=(task,))
    claim = worker.take()
    worker.end(claim, {State.SUCCEEDED: Ended.SUCCESS, State.CANCELLED: Ended.CANCEL, State.DEAD: Ended.REJECT}[how])
    return job.id


def test_bulk_cancel_cancels_pending_jobs_and_returns_the_previous_state_of_each_job(store: Store) -> None:
    running, ready = put_new(store), put_new(store)
    worker = Worker(store)
    assert worker.take().job_id == running
    late = put_new(store, delay_us=SECOND)
    child = new(after=(After(running),))
    put(store, child)
    over = put_new(store, "other")
    other = Worker(store, tasks=("other",))
    other.end(other.take())
    missing = IDS.job()
    found = store.cancel_many([running, ready, late, child.id, over, missing], "enough", "ann", SECOND)
    assert found == {
        running: State.RUNNING,
        ready: State.READY,
        late: State.SCHEDULED,
        child.id: State.WAITING,
        over: State.SUCCEEDED,
        missing: None,
    }
    for job_id in (ready, late, child.id):
        row = store.insights.job(job_id)
        assert row is not None
        assert (row.state, row.error) == (State.CANCELLED, "enough")
    assert [control.job_id for control in worker.renew().controls] == [running]
