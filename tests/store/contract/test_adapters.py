"""Test what the store keeps for the adapters of other task libraries."""

from functools import partial

from relet.job.job import Options
from relet.job.state import State
from relet.runtime.clock import HOUR
from relet.store.jobs.adapters import (
    MIN_COUNTED_AT_ONCE,
    count_fields,
    delete_values,
    put_value,
    take_lock,
)
from relet.store.port.adapters import counter_key
from tests.store.helpers import Worker, news, put, put_new


def test_external_id_finds_its_jobs_newest_first(store):
    jobs = put(store, *news(2, options=Options(external_id='a "b"')))
    put_new(store, options=Options(tags={"external_id": 'a "b"'}))

    assert store.insights.jobs_by_external_id('a "b"') == jobs[::-1]


def test_only_dead_and_cancelled_jobs_leave_a_notice(store):
    worker = Worker(store)
    _, dead, cancelled = put(store, *news(3, options=Options(reports_end=True)))
    worker.end(worker.take())
    worker.bury(worker.take())
    store.cancel_many([cancelled, put_new(store)], "", "test", 0)

    assert store.take_end_notice({"another task"}, HOUR) is None
    assert {store.take_end_notice({"t"}, HOUR) for _ in range(3)} == {dead, cancelled, None}


def test_notice_returns_until_the_latest_end_is_reported(store):
    worker = Worker(store)
    job = put_new(store, options=Options(reports_end=True))
    worker.bury(worker.take())
    assert [store.take_end_notice({"t"}, 0) for _ in range(2)] == [job, job]

    store.retry_dead(job, None, "test")
    worker.bury(worker.take())
    store.delete_end_notice(job)
    assert store.take_end_notice({"t"}, 0) == job

    store.delete_end_notice(job)
    assert store.take_end_notice({"t"}, 0) is None


def test_cancel_unless_running_leaves_no_request_for_a_running_job(store):
    running, ready = put(store, *news(2))
    Worker(store).take()

    assert [store.cancel_unless_running(job, "revoked", "test") for job in (running, ready)] == [False, True]
    assert (store.insights.job(running).cancel_asked, store.insights.job(ready).state) == (None, State.CANCELLED)


def test_values_are_replaced_expire_and_are_deleted(store):
    for field, value, keep_us in (("a", "old", HOUR), ("a", "new", HOUR), ("b", "expired", 0)):
        store.write_values(partial(put_value, "key", field, value, keep_us))
    assert store.prune_adapter_rows(1)
    assert store.read_values(["key", "other"]) == [("key", "new")]

    store.write_values(partial(delete_values, ["key"]))

    assert store.read_values(["key"]) == []


def test_only_the_first_value_of_a_key_is_added(store):
    assert [store.add_value("key", value, HOUR) for value in ("first", "second")] == [True, False]
    assert store.read_values(["key"]) == [("key", "first")]


def test_only_a_claim_that_holds_its_job_is_marked(store):
    put(store, *news(2))
    worker = Worker(store)
    held, ended = worker.claim()
    worker.end(ended)
    claims = {"held": (held.job_id, 1), "earlier": (held.job_id, 0), "ended": (ended.job_id, 1)}

    assert store.mark_claims(claims, HOUR) == store.mark_claims(claims, HOUR) == {"held"}
    assert store.read_values(list(claims)) == [("held", "")]


def test_each_field_is_counted_once_before_and_after_it_joins_the_counter(store):
    key = "celery-chord-ended-group"

    def count_after_writing(fields):
        for field in fields:
            store.put_value(key, str(field), "", HOUR)
        return store.write_values(partial(count_fields, [key, "celery-chord-other"], HOUR))

    assert count_after_writing([0, 1, 0]) == [2, 0]
    for total in (MIN_COUNTED_AT_ONCE, 2 * MIN_COUNTED_AT_ONCE):
        assert count_after_writing(range(total - MIN_COUNTED_AT_ONCE, total)) == [total, 0]
        assert count_after_writing([0, total - 1]) == [total, 0]

    store.write_values(partial(delete_values, [key]))
    assert count_after_writing([]) == [2 * MIN_COUNTED_AT_ONCE, 0], "the fields were not read again"
    store.write_values(partial(delete_values, [counter_key(key)]))
    assert count_after_writing([]) == [0, 0]


def test_lock_has_one_owner_until_it_expires(store):
    attempts = [("a", HOUR), ("b", HOUR), ("a", 0), ("b", HOUR)]

    assert [store.write_values(partial(take_lock, "lock", *each)) for each in attempts] == [True, False, True, True]
