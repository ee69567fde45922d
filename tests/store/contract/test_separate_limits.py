"""Limits do not affect each other, even if they use the same keys, and neither do the keys of one limit."""

import pytest

from relet.clock import DAY, HOUR, MINUTE, SECOND
from relet.job.job import Options
from relet.job.outcome import Ended
from relet.store.port.store import Store
from tests.store.beds import BEGINNING, Bed
from tests.store.contract.test_keyed_limits import limit, limited_job, limited_jobs, states
from tests.store.contract.test_queue_limits import Limited
from tests.store.contract.test_queue_limits import limit as limit_queue
from tests.store.helpers import Worker, new, news, put, put_new


def keys_of(store: Store, name: str, after: str | None = None, count: int = 50) -> list[str]:
    return [row.key for row in store.insights.limit_keys(name, after, count)]


def fill_three_keys(store: Store) -> list[bytes]:
    """Overfill two keys of the limit "stripe" and one of "mail". Return the jobs of the key "b" of "stripe"."""
    limit(store, "mail", concurrency=1)
    limit(store, concurrency=2)
    put(store, *limited_jobs(5, "b", name="mail", task="u"), *limited_jobs(3, "a", task="u"))
    return put(store, *limited_jobs(4, "b"))


def test_limit_listing_shows_job_counts_and_pauses_separately_for_each_key(store: Store):
    fill_three_keys(store)
    store.pause_limit("stripe", "b", BEGINNING + HOUR, "ann", "unpaid")

    limits = [(row.name, row.keys, row.passed, row.waiting) for row in store.insights.limits()]
    keys = [
        (row.key, row.passed, row.waiting, row.paused_until, row.pause_reason)
        for row in store.insights.limit_keys("stripe")
    ]

    assert limits == [("mail", 1, 1, 4), ("stripe", 2, 4, 3)]
    assert keys == [("a", 2, 1, None, ""), ("b", 2, 2, BEGINNING + HOUR, "unpaid")]


def test_keys_of_a_limit_are_listed_page_by_page(store: Store):
    fill_three_keys(store)
    assert [keys_of(store, "stripe", after, 1) for after in (None, "a", "b")] == [["a"], ["b"], []]


def test_position_in_line_counts_only_jobs_waiting_for_the_same_limit(store: Store):
    jobs = fill_three_keys(store)
    situation = store.insights.why(jobs[-1])
    assert situation is not None
    assert situation.line is not None
    assert (situation.line.ahead, len(situation.line.holders)) == (1, 2)


def test_freed_concurrency_slot_is_not_given_to_a_paused_job(store: Store):
    """Other keys of the limit are not paused."""
    jobs = fill_three_keys(store)
    store.pause_limit("stripe", "b", None, "ann")
    worker = Worker(store)
    worker.end(worker.take())
    assert [claim.job_id for claim in worker.claim()] == [jobs[1]]


def test_debounced_job_does_not_take_a_concurrency_slot_before_it_is_due(store: Store):
    limit(store, concurrency=1)
    jobs = [limited_job(), new(options=Options(unique="k", gates=(("stripe", "", 1),))), limited_job()]
    put(store, *jobs)
    put_new(store, options=jobs[1].options, on_conflict="debounce", debounce_us=MINUTE)
    worker = Worker(store)
    worker.end(worker.take())
    assert states(store, jobs) == "Ssr"


@pytest.mark.parametrize("other_limits", [[], [("mail", "", 1)]], ids=["one limit", "two limits"])
def test_cancelled_retry_does_not_count_against_the_rate_limit(
    store: Store, bed: Bed, other_limits: list[tuple[str, str, int]]
):
    limit(store, "mail", concurrency=1)
    limit(store, rate="2/h", concurrency=1)
    (retried,) = put(store, limited_job("", *other_limits))
    worker = Worker(store)
    worker.fail(worker.take())
    bed.advance(MINUTE)
    store.promote(10)
    jobs = limited_jobs(2)
    put(store, *jobs)

    store.cancel(retried, "", "ann", 0)

    worker.end(worker.take())
    assert states(store, jobs) == "Sw"


@pytest.mark.parametrize("earlier_attempts", [0, 1])
def test_job_replaced_before_it_runs_does_not_count_toward_the_rate_limit(
    store: Store, bed: Bed, earlier_attempts: int
):
    limit(store, rate=f"{earlier_attempts + 1}/h")
    worker = Worker(store)
    for ended in (Ended.SUCCESS, Ended.REJECT):
        put_new(store)
        worker.end(worker.take(), ended)
    options = Options(unique="k", gates=(("stripe", "", 1),))
    put_new(store, options=options)
    if earlier_attempts:
        worker.fail(worker.take())
        bed.advance(MINUTE)
        store.promote(10)

    replacement = put_new(store, options=options, on_conflict="replace")

    store.resolve_dependencies(10)
    assert worker.take().job_id == replacement


def test_cleanup_deletes_only_the_unused_limit_counters_of_a_customer(store: Store, bed: Bed):
    for name in ("idle", "busy", "paused"):
        limit(store, name, concurrency=1)
    limit(store, "rated", rate="1/h")
    worker = Worker(store)
    for name in ("idle", "rated"):
        put(store, limited_job("acme", name=name))
        worker.end(worker.take())
    put(store, *limited_jobs(2, "acme", name="busy"), *limited_jobs(2, "bolt", name="idle"))
    put(store, limited_job("acme", name="an undeclared limit"))
    store.pause_limit("paused", "acme", None, "ann")
    bed.advance(SECOND)
    store.promote(10)

    store.prune(DAY, DAY, 1)

    assert keys_of(store, "idle") == ["bolt"]
    late = [limited_job("acme", name=name) for name in ("busy", "paused", "rated")]
    put(store, *late)
    assert states(store, late) == "www"


def test_removing_the_rate_limit_of_one_queue_does_not_reset_the_rate_limit_of_another(store: Store):
    for queue in ("default", "mail"):
        limit_queue(store, queue, rate="1/h")
        put(store, *news(2, queue=queue))
    worker = Limited(store, queues=("default", "mail"))
    assert len(worker.claim()) == 2
    limit_queue(store, "mail", concurrency=5)
    assert [claim.queue for claim in worker.claim()] == ["mail"]


def test_resuming_or_removing_an_unknown_limit_reports_no_change(store: Store):
    assert not store.resume_limit("unknown", None, "ann")
    assert not store.resume_limit("unknown", "acme", "ann")
    assert not store.forget_limit("unknown", "ann")


def test_concurrency_slots_leaked_by_deleted_jobs_are_found_and_freed(store: Store, bed: Bed):
    """The repair checks one page of slots per call."""
    limit(store, concurrency=4)
    jobs = limited_jobs(7)
    _, first_lost, _, second_lost, *_ = put(store, *jobs)
    Worker(store).take()
    for job_id in (first_lost, second_lost):
        bed.rows(f"delete from relet.ready where job_id = {bed.literal(job_id)}")
        bed.rows(f"delete from relet.job where id = {bed.literal(job_id)}")

    assert store.verify_slots(bytes(16), 2).repaired == (first_lost,)
    assert store.verify_slots(first_lost, 2).repaired == (second_lost,)
    assert states(store, jobs[4:]) == "rrw"


def test_replacing_a_job_frees_its_slot_in_every_concurrency_limit(store: Store):
    gates = (("mail", "a", 1), ("stripe", "a", 1), ("stripe", "b", 1))
    for name in ("mail", "stripe"):
        limit(store, name, concurrency=1)
    put_new(store, options=Options(unique="k", gates=gates))
    waiting = [limited_job(key, name=name) for name, key, _ in gates]
    put(store, *waiting)
    put_new(store, unique="k", on_conflict="replace")
    store.resolve_dependencies(10)
    assert states(store, waiting) == "rrr"
