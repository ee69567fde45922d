"""Test what the store keeps for the adapters of other task libraries."""

from functools import partial

from relet.job.job import Options
from relet.job.state import State
from relet.runtime.clock import HOUR
from relet.store.jobs.adapters import count_fields, delete_values, put_value, take_lock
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
    assert store.write_values(partial(count_fields, ["key", "other"])) == [1, 0]
    assert store.prune_adapter_rows(1)
    assert store.read_values(["key", "other"]) == [("key", "new")]

    store.write_values(partial(delete_values, ["key"]))

    assert store.read_values(["key"]) == []


def test_lock_has_one_owner_until_it_expires(store):
    attempts = [("a", HOUR), ("b", HOUR), ("a", 0), ("b", HOUR)]

    assert [store.write_values(partial(take_lock, "lock", *each)) for each in attempts] == [True, False, True, True]
