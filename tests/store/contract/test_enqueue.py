"""An enqueue is atomic, creates one job per id, and keeps the order of its jobs."""

import pytest
from msgspec.structs import replace

from relet.clock import SECOND
from relet.errors import Refused, UniqueConflict
from relet.job.state import State
from relet.store.port.store import Store
from relet.store.port.values import Enqueued
from tests.store.beds import BEGINNING, Bed
from tests.store.helpers import Worker, ids, new, news, put, put_new


def test_enqueued_job_is_ready_and_keeps_its_fields(store: Store):
    job = new("mail.send", queue="mail", priority=2, args='{"to": "x"}', needs=("gpu=a100",), trace="00-1")

    assert store.enqueue([job]) == [Enqueued(job.id, True)]

    row = store.insights.job(job.id)
    assert row is not None
    assert (row.task, row.queue, row.priority, row.args) == ("mail.send", "mail", 2, '{"to": "x"}')
    assert (row.state, row.created_at, row.epoch, row.attempt) == (State.READY, BEGINNING, 0, 0)


def test_enqueue_of_empty_list_succeeds(store: Store):
    assert store.enqueue([]) == []


def test_enqueuing_the_same_job_id_twice_creates_one_job(store: Store, bed: Bed):
    job = new()
    first = store.enqueue([job])

    assert store.enqueue([job]) == first

    assert bed.rows("select count(*) from relet.job") == [(1,)]
    assert bed.rows("select count(*) from relet.ready") == [(1,)]


def test_enqueuing_the_same_job_id_twice_keeps_the_arguments_of_the_first(store: Store):
    job = new(args='{"n": 1}')
    put(store, job, replace(job, args='{"n": 2}'))

    found = store.insights.job(job.id)
    assert found is not None
    assert found.args == '{"n": 1}'


def test_enqueuing_the_id_of_a_running_job_again_does_not_rerun_it(store: Store):
    job = new()
    put(store, job)
    worker = Worker(store)
    worker.take()

    put(store, job)

    assert worker.claim() == ()


def test_enqueuing_the_id_of_a_finished_job_again_does_not_rerun_it(store: Store):
    job = new()
    put(store, job)
    worker = Worker(store)
    worker.end(worker.take())

    assert store.enqueue([job]) == [Enqueued(job.id, True)]

    assert worker.claim() == ()


def test_enqueuing_the_id_of_a_dead_job_again_does_not_revive_it(store: Store):
    job = new()
    put(store, job)
    worker = Worker(store)
    worker.bury(worker.take())

    put(store, job)

    assert worker.claim() == ()


def test_delayed_job_keeps_its_start_time_when_enqueued_again(store: Store):
    job = new(delay_us=60 * SECOND)
    put(store, job)

    put(store, replace(job, delay_us=0))

    assert store.next_due() == BEGINNING + 60 * SECOND
    assert Worker(store).claim() == ()


def test_enqueue_of_existing_and_new_jobs_writes_only_new_jobs(store: Store):
    old = new()
    put(store, old)
    fresh = news(3)

    assert store.enqueue([fresh[0], old, *fresh[1:]]) == [Enqueued(job.id, True) for job in (fresh[0], old, *fresh[1:])]

    assert len(Worker(store).claim()) == 4


def test_jobs_of_same_queue_and_priority_are_claimed_in_enqueue_order(store: Store):
    expected = put(store, *news(5)) + put(store, *news(3))

    assert ids(Worker(store).claim()) == expected


def test_bulk_enqueue_keeps_order_within_each_priority(store: Store):
    jobs = [new(priority=n % 2) for n in range(10)]
    put(store, *jobs)

    claimed = ids(Worker(store).claim())

    assert claimed == [job.id for job in jobs if job.priority == 1] + [job.id for job in jobs if job.priority == 0]


def test_extreme_priorities_are_accepted(store: Store):
    low, high = put(store, new(priority=-2_000_000_000), new(priority=2_000_000_000))

    assert store.ranks(()) == [("default", -2_000_000_000), ("default", 2_000_000_000)]
    claims = Worker(store).claim(ranks=(-2_000_000_000, 2_000_000_000))
    assert ids(claims) == [high, low]


def test_delayed_job_is_not_ready_before_due_time(store: Store, bed: Bed):
    job_id = put_new(store, delay_us=10 * SECOND)
    bed.advance(10 * SECOND - 1)
    assert store.promote(10) == []
    assert Worker(store).claim() == ()

    bed.advance(1)

    assert store.promote(10) == [("default", 1)]
    assert ids(Worker(store).claim()) == [job_id]


def test_job_with_a_future_run_time_is_scheduled(store: Store):
    job_id = put_new(store, run_at=BEGINNING + 5 * SECOND)

    row = store.insights.job(job_id)
    assert row is not None
    assert (row.state, row.run_at) == (State.SCHEDULED, BEGINNING + 5 * SECOND)
    assert store.next_due() == BEGINNING + 5 * SECOND


@pytest.mark.parametrize("run_at", [BEGINNING, BEGINNING - SECOND, 0, -(10**15)])
def test_job_with_a_current_or_past_run_time_is_ready_immediately(store: Store, run_at: int):
    job_id = put_new(store, run_at=run_at)

    assert ids(Worker(store).claim()) == [job_id]


def test_explicit_run_time_takes_precedence_over_a_delay(store: Store):
    job_id = put_new(store, run_at=BEGINNING - 1, delay_us=60 * SECOND)

    assert ids(Worker(store).claim()) == [job_id]


def test_job_can_be_scheduled_for_year_9999(store: Store):
    year_9999 = 253_402_300_799_000_000
    job_id = put_new(store, run_at=year_9999)

    row = store.insights.job(job_id)
    assert row is not None
    assert row.run_at == year_9999


def test_no_job_is_enqueued_if_one_of_several_is_for_a_closed_queue(store: Store, bed: Bed):
    store.close_queue("mail", "ann", "moving out")

    with pytest.raises(Refused, match="mail"):
        put(store, new(), new(queue="mail"))

    assert bed.rows("select count(*) from relet.job") == [(0,)]


def test_closed_queue_rejects_delayed_and_unique_jobs(store: Store):
    store.close_queue("mail", "ann", "")

    with pytest.raises(Refused):
        put_new(store, queue="mail", delay_us=SECOND)
    with pytest.raises(Refused):
        put_new(store, queue="mail", unique="k")


def test_reopened_queue_accepts_jobs(store: Store):
    store.close_queue("mail", "ann", "")
    assert store.resume_queue("mail")

    put_new(store, queue="mail")


def test_one_unique_key_conflict_rolls_back_an_enqueue_of_a_thousand_jobs(store: Store, bed: Bed):
    put_new(store, unique="taken")
    jobs = [*news(700), new(unique="taken", on_conflict="raise"), *news(299)]

    with pytest.raises(UniqueConflict):
        store.enqueue(jobs)

    assert bed.rows("select count(*) from relet.job") == [(1,)]


@pytest.mark.slow
def test_a_thousand_jobs_with_different_priorities_delays_and_keys_can_be_enqueued_at_once(store: Store, bed: Bed):
    jobs = [
        new(priority=n % 3, delay_us=SECOND if n % 5 == 0 else 0, unique=f"k{n}" if n % 7 == 0 else None)
        for n in range(1_000)
    ]

    assert [answer.job_id for answer in store.enqueue(jobs)] == [job.id for job in jobs]

    assert bed.rows("select count(*) from relet.scheduled") == [(200,)]
    assert bed.rows("select count(*) from relet.ready") == [(800,)]


def test_duplicate_id_in_single_enqueue_creates_single_job(store: Store):
    job = new()

    put(store, job, job)

    assert len(Worker(store).claim()) == 1


def test_jobs_enqueued_on_two_connections_are_all_claimable(store: Store, other: Store):
    mine, theirs = put(store, *news(3)), put(other, *news(3))

    assert set(ids(Worker(store).claim())) == {*mine, *theirs}


def test_unicode_and_sql_characters_round_trip(store: Store):
    args = '{"name": "Zoë 漢字 🚀", "quote": "it\'s; -- %s :x $1 ?"}'
    job_id = put_new(store, task="mod:täsk", queue="ü;--", args=args)

    row = store.insights.job(job_id)
    assert row is not None
    assert (row.task, row.queue, row.args) == ("mod:täsk", "ü;--", args)
