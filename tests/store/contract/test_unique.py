"""Unique keys: a database constraint allows at most one unfinished job for each task and key."""

import threading
from uuid import UUID

import pytest

from relet.clock import SECOND
from relet.errors import UniqueConflict
from relet.job.job import Options
from relet.job.outcome import Ended
from relet.job.state import State
from relet.store.port.store import Store
from relet.store.port.values import Enqueued
from tests.store.beds import BEGINNING, Bed
from tests.store.helpers import Worker, ids, new, news, put, put_new
from tests.support.purge import purge_queue


def state_of(store: Store, job_id: bytes) -> State:
    row = store.insights.job(job_id)
    assert row is not None
    return row.state


def test_enqueue_with_a_duplicate_unique_key_returns_the_existing_job(store: Store):
    holder = put_new(store, unique="k")

    assert store.enqueue([new(unique="k")]) == [Enqueued(holder, False)]


def test_two_different_tasks_can_use_the_same_unique_key(store: Store):
    put_new(store, "t", unique="k")

    assert store.enqueue([again := new("u", unique="k")]) == [Enqueued(again.id, True)]


def test_conflict_error_names_the_key_and_the_existing_job_and_nothing_is_enqueued(store: Store, bed: Bed):
    holder = put_new(store, unique="k")

    with pytest.raises(UniqueConflict) as caught:
        put(store, new(), new(unique="k", on_conflict="raise"))

    assert (caught.value.key, caught.value.holder) == ("k", UUID(bytes=holder))
    assert bed.rows("select count(*) from relet.job") == [(1,)]


def test_enqueue_in_raise_mode_succeeds_when_the_unique_key_is_unused(store: Store):
    job = new(unique="k", on_conflict="raise")

    assert store.enqueue([job]) == [Enqueued(job.id, True)]


def test_enqueueing_the_same_job_id_twice_raises_no_unique_conflict(store: Store):
    job = new(unique="k", on_conflict="raise")
    first = store.enqueue([job])

    assert store.enqueue([job]) == first


def test_repeating_the_enqueue_of_a_finished_job_does_not_affect_newer_jobs(store: Store):
    """A newer job has taken the same unique key in the meantime."""
    first = new(unique="k")
    put(store, first)
    worker = Worker(store)
    worker.end(worker.take())
    second = put_new(store, unique="k")

    assert store.enqueue([first]) == [Enqueued(first.id, True)]

    assert ids(worker.claim()) == [second]


def test_enqueueing_two_duplicates_together_creates_only_the_first_job(store: Store):
    first, second, third = new(unique="k"), new(unique="k"), new(unique="other")

    assert store.enqueue([first, second, third]) == [
        Enqueued(first.id, True),
        Enqueued(first.id, False),
        Enqueued(third.id, True),
    ]


def test_duplicate_unique_keys_in_one_enqueue_call_are_an_error_in_raise_mode(store: Store, bed: Bed):
    with pytest.raises(UniqueConflict):
        put(store, new(unique="k", on_conflict="raise"), new(unique="k", on_conflict="raise"))

    assert bed.rows("select count(*) from relet.job") == [(0,)]


def test_enqueue_in_replace_mode_cancels_a_ready_job_with_the_same_unique_key(store: Store):
    old = put_new(store, unique="k")
    young = new(unique="k", on_conflict="replace")

    assert store.enqueue([young]) == [Enqueued(young.id, True)]

    assert state_of(store, old) is State.CANCELLED
    assert ids(Worker(store).claim()) == [young.id]


def test_enqueue_in_replace_mode_cancels_a_scheduled_job_with_the_same_unique_key(store: Store):
    old = put_new(store, unique="k", delay_us=60 * SECOND)
    young = put_new(store, unique="k", on_conflict="replace")

    assert state_of(store, old) is State.CANCELLED
    assert state_of(store, young) is State.READY
    assert store.next_due() is None


def test_enqueue_in_replace_mode_does_not_cancel_a_running_job_with_the_same_unique_key(store: Store):
    holder = put_new(store, unique="k")
    worker = Worker(store)
    claim = worker.take()

    assert store.enqueue([new(unique="k", on_conflict="replace")]) == [Enqueued(holder, False)]

    worker.end(claim)
    assert state_of(store, holder) is State.SUCCEEDED


def test_enqueue_in_replace_mode_keeps_the_last_of_several_duplicates_in_one_call(store: Store):
    jobs = [new(unique="k", on_conflict="replace") for _ in range(3)]

    assert store.enqueue(jobs)[-1] == Enqueued(jobs[-1].id, True)

    assert ids(Worker(store).claim()) == [jobs[-1].id]


def test_enqueue_in_replace_mode_creates_a_job_when_the_unique_key_is_unused(store: Store):
    job = new(unique="k", on_conflict="replace")

    assert store.enqueue([job]) == [Enqueued(job.id, True)]


def test_unique_job_does_not_replace_itself_when_its_enqueue_is_retried(store: Store):
    job = new(unique="k", on_conflict="replace")
    put(store, job)

    assert store.enqueue([job]) == [Enqueued(job.id, True)]

    assert state_of(store, job.id) is State.READY


def test_repeating_an_enqueue_does_not_revive_a_replaced_job(store: Store):
    first = new(unique="k", on_conflict="replace")
    put(store, first)
    second = put_new(store, unique="k", on_conflict="replace")

    store.enqueue([first])

    assert state_of(store, first.id) is State.CANCELLED
    assert state_of(store, second) is State.READY


def test_replaced_unique_job_is_cancelled_and_keeps_its_attempt_count(store: Store, bed: Bed):
    old = put_new(store, unique="k")
    worker = Worker(store)
    worker.fail(worker.take())

    put_new(store, unique="k", on_conflict="replace")

    row = store.insights.job(old)
    assert row is not None
    assert (row.state, row.epoch, row.attempt) == (State.CANCELLED, 1, 1)


def test_first_debounced_job_is_delayed_by_the_debounce_period(store: Store):
    job = new(unique="k", on_conflict="debounce", debounce_us=5 * SECOND)

    assert store.enqueue([job]) == [Enqueued(job.id, True)]

    assert store.next_due() == BEGINNING + 5 * SECOND


def test_debounce_postpones_a_scheduled_job_with_the_same_unique_key(store: Store, bed: Bed):
    first = put_new(store, unique="k", on_conflict="debounce", debounce_us=5 * SECOND)
    bed.advance(3 * SECOND)

    assert store.enqueue([new(unique="k", on_conflict="debounce", debounce_us=5 * SECOND)]) == [Enqueued(first, False)]

    assert store.next_due() == BEGINNING + 8 * SECOND


def test_debounce_postpones_a_ready_job_with_the_same_unique_key(store: Store, bed: Bed):
    first = put_new(store, unique="k")
    bed.advance(SECOND)

    put_new(store, unique="k", on_conflict="debounce", debounce_us=5 * SECOND)

    assert Worker(store).claim() == ()
    assert (state_of(store, first), store.next_due()) == (State.SCHEDULED, BEGINNING + 6 * SECOND)


def test_debounce_does_not_affect_a_running_job_with_the_same_unique_key(store: Store):
    holder = put_new(store, unique="k")
    worker = Worker(store)
    claim = worker.take()

    answer = store.enqueue([new(unique="k", on_conflict="debounce", debounce_us=5 * SECOND)])

    assert answer == [Enqueued(holder, False)]
    worker.end(claim)


def test_repeating_the_enqueue_of_a_finished_job_does_not_debounce_a_newer_job(store: Store, bed: Bed):
    first = new(unique="k", on_conflict="debounce", debounce_us=5 * SECOND)
    put(store, first)
    bed.advance(5 * SECOND)
    store.promote(10)
    worker = Worker(store)
    worker.end(worker.take())
    second = put_new(store, unique="k")

    store.enqueue([first])

    assert state_of(store, second) is State.READY


@pytest.mark.parametrize("ended", [Ended.SUCCESS, Ended.CANCEL, Ended.EXPIRE, Ended.REJECT])
def test_unique_key_is_freed_when_its_job_finishes(store: Store, ended: Ended):
    put_new(store, unique="k")
    worker = Worker(store)
    worker.end(worker.take(), ended)

    assert store.enqueue([young := new(unique="k")]) == [Enqueued(young.id, True)]


@pytest.mark.parametrize("ended", [Ended.FAILURE, Ended.SNOOZE, Ended.RELEASE])
def test_job_keeps_its_unique_key_while_it_waits_to_run_again(store: Store, ended: Ended):
    holder = put_new(store, unique="k")
    worker = Worker(store)
    worker.end(worker.take(), ended, delay_us=10 * SECOND)

    assert store.enqueue([new(unique="k")]) == [Enqueued(holder, False)]


def test_unique_key_stays_taken_when_its_job_is_requeued_after_the_worker_dies(store: Store):
    holder = put_new(store, unique="k")
    worker = Worker(store)
    worker.take()
    store.reclaim(worker.id, "killed")

    assert store.enqueue([new(unique="k")]) == [Enqueued(holder, False)]


def test_unique_key_is_freed_when_its_queued_job_is_cancelled(store: Store):
    store.cancel(put_new(store, unique="k"), "not needed", "ann", 0)

    assert store.enqueue([young := new(unique="k")]) == [Enqueued(young.id, True)]


def test_unique_key_is_freed_when_the_queue_is_purged(store: Store):
    put(store, new(unique="k"), new(unique="l", delay_us=SECOND))
    purge_queue(store, "default", "ann", 10)

    assert all(answer.created for answer in store.enqueue([new(unique="k"), new(unique="l")]))


def test_unique_key_is_freed_when_a_cancelled_job_loses_its_worker(store: Store):
    job_id = put_new(store, unique="k")
    worker = Worker(store)
    worker.take()
    store.cancel(job_id, "not needed", "ann", 0)
    store.reclaim(worker.id, "killed")

    assert store.enqueue([young := new(unique="k")]) == [Enqueued(young.id, True)]


def test_delayed_job_blocks_duplicates_with_its_unique_key(store: Store):
    holder = put_new(store, unique="k", delay_us=60 * SECOND)

    assert store.enqueue([new(unique="k")]) == [Enqueued(holder, False)]


def test_delayed_job_keeps_its_unique_key_after_it_becomes_ready(store: Store, bed: Bed):
    holder = put_new(store, unique="k", delay_us=SECOND)
    bed.advance(SECOND)
    store.promote(10)

    assert store.enqueue([new(unique="k")]) == [Enqueued(holder, False)]


def test_concurrent_enqueues_with_the_same_unique_key_create_one_job(bed: Bed):
    answers: list[Enqueued] = []

    def enqueue() -> None:
        store = bed.open()
        answers.extend(store.enqueue([new(unique="k")])[0] for _ in range(5))

    threads = [threading.Thread(target=enqueue) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert sum(answer.created for answer in answers) == 1
    assert len({answer.job_id for answer in answers}) == 1


def test_concurrent_enqueues_with_unique_keys_in_opposite_order_do_not_deadlock(bed: Bed):
    counts: list[int] = []

    def enqueue(keys: list[str]) -> None:
        store = bed.open()
        for _ in range(10):
            answers = store.enqueue([new(unique=key) for key in keys])
            counts.extend([sum(answer.created for answer in answers)])

    keys = [f"k{n}" for n in range(10)]
    threads = [threading.Thread(target=enqueue, args=(order,)) for order in (keys, keys[::-1])]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert sum(counts) == 10


def test_one_duplicate_in_a_bulk_enqueue_does_not_affect_the_other_jobs(store: Store):
    put_new(store, unique="k")

    put(store, *news(2), new(unique="k"))

    assert len(Worker(store).claim()) == 3


def test_running_job_keeps_its_unique_key_past_its_expiry_time(store: Store, bed: Bed):
    holder = put_new(store, options=Options(unique="k", expires_us=10 * SECOND))
    Worker(store).take()
    bed.advance(20 * SECOND)

    assert store.enqueue([new(unique="k")]) == [Enqueued(holder, False)]


def test_enqueueing_a_duplicate_extends_the_deadline_of_the_existing_job(store: Store, bed: Bed):
    bounds = Options(unique="k", deadline_us=10 * SECOND)
    holder = put_new(store, options=bounds)
    for _ in range(2):
        bed.advance(9 * SECOND)
        assert store.enqueue([new(options=bounds)]) == [Enqueued(holder, False)]
