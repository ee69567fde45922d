"""A batch counts its jobs and runs each callback once, either when all jobs have finished or at the first failure."""

from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from relet.clock import DAY, SECOND
from relet.job.job import After, NewBatch, NewJob, Options, ParentEnd
from relet.job.outcome import Ended
from relet.job.state import State
from relet.store.port.rows import BatchRow
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.helpers import IDS, Worker, decide, new, news, put, put_new
from tests.support.purge import purge_queue

CALLBACKS = {"complete": ParentEnd.END, "success": ParentEnd.SUCCESS, "failure": ParentEnd.FAILURE}


def start_batch(store: Store, jobs: Sequence[NewJob]) -> tuple[bytes, dict[str, bytes], list[bytes]]:
    """Enqueue the jobs as a batch with all three callbacks. Return the batch id, the callback ids and the job ids."""
    batch = NewBatch(IDS.job(), "import")
    members = [_in(job, batch) for job in jobs]
    callbacks = {name: new(name, queue="callbacks", after=(After(batch.id, need),)) for name, need in CALLBACKS.items()}
    answers = store.enqueue([*members, *callbacks.values()], [batch])
    return (
        batch.id,
        {name: job.id for name, job in callbacks.items()},
        [job_id for job_id, _ in answers[: len(members)]],
    )


def _in(job: NewJob, batch: NewBatch) -> NewJob:
    return replace(job, options=replace(job.options, batch=batch.id.hex()))


def batch_row(store: Store, batch: bytes) -> BatchRow:
    row = store.insights.batch(batch)
    assert row is not None
    return row


def counts(store: Store, batch: bytes) -> tuple[int, ...]:
    row = batch_row(store, batch)
    return row.total, row.open, row.succeeded, row.dead, row.cancelled


def states(store: Store, callbacks: dict[str, bytes]) -> dict[str, State]:
    rows = {name: store.insights.job(job_id) for name, job_id in callbacks.items()}
    return {name: row.state for name, row in rows.items() if row is not None}


def test_the_success_and_completion_callbacks_become_ready_when_all_jobs_of_a_batch_succeed(store: Store):
    batch, callbacks, _ = start_batch(store, news(3))
    worker = Worker(store)
    first, *others = worker.claim()

    worker.end(first)
    assert counts(store, batch) == (3, 2, 1, 0, 0)
    assert set(states(store, callbacks).values()) == {State.WAITING}
    worker.settle(*[decide(claim, Ended.SUCCESS) for claim in others])

    assert counts(store, batch) == (3, 0, 3, 0, 0)
    assert batch_row(store, batch).ended_at is not None
    assert states(store, callbacks) == {
        "complete": State.READY,
        "success": State.READY,
        "failure": State.CANCELLED,
    }


def test_the_failure_callback_becomes_ready_as_soon_as_one_job_of_a_batch_fails(store: Store):
    batch, callbacks, _ = start_batch(store, news(2))
    worker = Worker(store)
    first, second = worker.claim()

    worker.bury(first)
    assert states(store, callbacks) == {
        "complete": State.WAITING,
        "success": State.WAITING,
        "failure": State.READY,
    }
    worker.end(second)

    assert counts(store, batch) == (2, 0, 1, 1, 0)
    assert states(store, callbacks) == {
        "complete": State.READY,
        "success": State.CANCELLED,
        "failure": State.READY,
    }


def test_a_batch_with_cancelled_jobs_does_not_run_its_success_callback(store: Store):
    batch, callbacks, (first, second) = start_batch(store, news(2))
    store.cancel(first, "", "ann", 0)
    purge_queue(store, "default", "ann", 1)

    assert store.insights.job(second)
    assert counts(store, batch) == (2, 0, 0, 0, 2)
    assert states(store, callbacks)["success"] is State.CANCELLED


def test_empty_batch_succeeds_immediately(store: Store):
    batch, callbacks, _ = start_batch(store, [])

    assert batch_row(store, batch).ended_at is not None
    assert states(store, callbacks) == {
        "complete": State.READY,
        "success": State.READY,
        "failure": State.CANCELLED,
    }


def test_deduplicated_job_is_not_counted_in_batch(store: Store):
    put_new(store, unique="k", queue="elsewhere")
    batch, _, _ = start_batch(store, [new(unique="k"), new(unique="l"), new(unique="l"), new()])

    assert batch_row(store, batch).total == 2


def test_retrying_a_job_of_a_finished_batch_does_not_repeat_its_callbacks(store: Store, bed: Bed):
    """The counts of the batch are updated."""
    batch, _, _ = start_batch(store, news(1))
    worker = Worker(store)
    claim = worker.take()
    worker.bury(claim)
    assert counts(store, batch) == (1, 0, 0, 1, 0)
    before = bed.rows("select count(*) from relet.ready")

    store.retry_dead(claim.job_id, None, "ann")
    assert counts(store, batch) == (1, 1, 0, 0, 0)
    worker.end(worker.take())

    assert counts(store, batch) == (1, 0, 1, 0, 0)
    assert bed.rows("select count(*) from relet.ready") == before


def test_retrying_a_dead_job_makes_its_batch_wait_for_it_again(store: Store):
    batch, callbacks, _ = start_batch(store, news(2))
    worker = Worker(store)
    first, second = worker.claim()
    worker.bury(first)
    store.retry_dead(first.job_id, None, "ann")
    worker.end(second)
    assert states(store, callbacks)["complete"] is State.WAITING

    worker.end(worker.take())

    assert counts(store, batch) == (2, 0, 2, 0, 0)
    assert states(store, callbacks)["success"] is State.READY


def test_job_can_depend_on_existing_batch(store: Store):
    batch, _, _ = start_batch(store, news(1))
    late = new("late", after=(After(batch),))
    put(store, late)
    worker = Worker(store)
    worker.end(worker.take())
    later = new("late", after=(After(batch),))
    put(store, later)

    assert set(states(store, {"late": late.id, "later": later.id}).values()) == {State.READY}


def test_batch_members_can_depend_on_each_other(store: Store):
    first = new()
    second = new(after=(After(first.id),))
    batch, callbacks, _ = start_batch(store, [first, second])
    worker = Worker(store)
    worker.bury(worker.take())

    assert counts(store, batch) == (2, 0, 0, 1, 1)
    assert states(store, callbacks)["complete"] is State.READY


def test_enqueuing_the_same_batch_twice_does_not_reset_or_duplicate_it(store: Store, bed: Bed):
    batch = NewBatch(IDS.job(), "import")
    jobs = [_in(job, batch) for job in news(3)]
    store.enqueue(jobs, [batch])
    worker = Worker(store)
    worker.end(worker.take())

    store.enqueue(jobs, [batch])

    assert counts(store, batch.id) == (3, 2, 1, 0, 0)
    assert bed.rows("select count(*) from relet.member") == [(3,)]


def test_batch_members_can_be_listed_by_outcome(store: Store):
    batch, _, jobs = start_batch(store, news(4))
    worker = Worker(store)
    claims = worker.claim(3)
    worker.end(claims[0])
    worker.bury(claims[1])
    store.cancel(jobs[3], "", "ann", 0)
    members = store.insights.members

    assert members(batch) == jobs
    assert members(batch, limit=2) == jobs[:2]
    assert members(batch, after=jobs[1]) == jobs[2:]
    assert (members(batch, "succeeded"), members(batch, "dead")) == ([jobs[0]], [jobs[1]])
    assert (members(batch, "open"), members(batch, "cancelled")) == ([jobs[2]], [jobs[3]])


def test_batches_are_listed_newest_first(store: Store):
    first, *_ = start_batch(store, [])
    second, *_ = start_batch(store, news(1))

    assert [row.id for row in store.insights.batches()] == [second, first]
    assert [row.id for row in store.insights.batches(only_open=True)] == [second]
    assert [row.id for row in store.insights.batches(before=second)] == [first]
    assert store.insights.batches(label="other") == []


def test_consistency_check_repairs_a_batch_with_wrong_counts_and_marks_it_finished(store: Store, bed: Bed):
    batch, callbacks, _ = start_batch(store, news(2))
    assert store.verify_batch(bytes(16)).repaired == ()
    worker = Worker(store)
    first, second = worker.claim()
    worker.end(first)
    worker.end(second)
    bed.rows("update relet.batch set open = 1, succeeded = 1, ended_at = null")

    found = store.verify_batch(bytes(16))

    assert (found.repaired, found.last) == ((batch,), batch)
    assert counts(store, batch) == (2, 0, 2, 0, 0)
    assert batch_row(store, batch).ended_at is not None
    assert store.verify_batch(batch).last is None
    assert states(store, callbacks)["complete"] is State.READY


def test_prune_deletes_finished_batch_and_keeps_open_batch(store: Store, bed: Bed):
    stays, *_ = start_batch(store, news(1, queue="other"))
    batch = NewBatch(IDS.job(), "")
    store.enqueue([_in(new(), batch)], [batch])
    worker = Worker(store)
    worker.end(worker.take())
    bed.advance(3 * DAY)

    for _ in range(3):
        store.prune(DAY, DAY, 100)

    assert store.insights.batch(stays) is not None
    assert store.insights.batch(batch.id) is None


@pytest.mark.parametrize("delay_us", [0, 5 * SECOND])
def test_batch_with_a_single_unique_job_completes(store: Store, bed: Bed, delay_us: int):
    batch, callbacks, _ = start_batch(store, [new(options=Options(unique="k", timeout_us=5), delay_us=delay_us)])
    bed.advance(10 * SECOND)
    store.promote(10)
    worker = Worker(store)
    worker.end(worker.take())

    assert counts(store, batch) == (1, 0, 1, 0, 0)
    assert states(store, callbacks)["success"] is State.READY


def test_batch_still_finishes_when_one_of_its_unique_jobs_is_replaced(store: Store, bed: Bed):
    batch = NewBatch(IDS.job())
    options = Options(unique="k", batch=batch.id.hex())
    jobs = [new(options=options), new(options=options, on_conflict="replace")]
    callback = new("callback", after=(After(batch.id, ParentEnd.END),))
    store.enqueue([*jobs, callback], [batch])
    store.enqueue([*jobs, callback], [batch])
    worker = Worker(store)

    worker.end(worker.take())

    row = store.insights.batch(batch.id)
    assert row is not None
    assert (row.total, row.open, row.succeeded, row.cancelled) == (2, 0, 1, 1)
    assert bed.rows("select task from relet.ready") == [("callback",)]


def test_batch_still_finishes_when_an_expired_unique_job_is_replaced(store: Store):
    batch = NewBatch(IDS.job())
    expired = Options(unique="k", batch=batch.id.hex(), expires_us=1, backdated_us=2)
    duplicate = new(options=Options(unique="k", batch=batch.id.hex()), rerun=True)
    store.enqueue([new(options=expired), duplicate], [batch])
    worker = Worker(store)

    worker.end(worker.take())

    row = store.insights.batch(batch.id)
    assert (row.total, row.open, row.succeeded, row.cancelled) == (2, 0, 1, 1)


@pytest.mark.parametrize("enqueued", ["before the batch ends", "after the batch has ended"])
@pytest.mark.parametrize(("dead", "cancelled"), [(1, 0), (0, 1), (1, 1)], ids=["dead", "cancelled", "both"])
def test_job_can_wait_for_a_failed_batch_to_be_retried(store: Store, dead: int, cancelled: int, enqueued: str):
    """If a job of the batch was cancelled, no retry can help, so the waiting job is cancelled too."""
    batch, _, members = start_batch(store, news(dead + cancelled))
    child, worker = new("child", after=(After(batch, hold=True),)), Worker(store)
    if enqueued == "before the batch ends":
        put(store, child)
    if dead:
        worker.bury(worker.take())
    if cancelled:
        store.cancel(members[-1], "", "ann", 0)
    store.resolve_dependencies(100)
    if enqueued == "after the batch has ended":
        put(store, child)
    assert states(store, {"child": child.id}) == {"child": State.CANCELLED if cancelled else State.WAITING}

    if dead:
        store.retry_dead(members[0], None, "ann")
        worker.end(worker.take())
        assert states(store, {"child": child.id}) == {"child": State.CANCELLED if cancelled else State.READY}
