"""Test how a process learns that the jobs and batches for which it waits have ended."""

import pytest

from relet.errors import StoreUnavailable
from relet.job.job import After, NewBatch, Options
from relet.runtime.clock import HOUR, MS, SECOND, SystemClock
from relet.store.connections.end_watcher import EndWatcher, poll_interval_us
from tests.store.contract.test_keyed_limits import limit, limited_jobs
from tests.store.helpers import IDS, Worker, new, news, put, put_new


def test_succeeded_dead_and_missing_jobs_are_reported_as_ended(store):
    worker = Worker(store)
    succeeded, dead, running, ready = put(store, *news(4))
    worker.end(worker.take())
    worker.bury(worker.take())
    worker.take()
    unfinished = [running, ready, put_new(store, delay_us=HOUR), put_new(store, after=(After(ready),))]
    ended = {succeeded, dead, IDS.job()}

    assert store.insights.ended_among([*unfinished, *ended]) == ended


def test_waiting_for_a_batch_ends_when_its_last_job_finishes(store):
    worker, batch = Worker(store), IDS.job()
    store.enqueue([new(options=Options(batch=batch.hex()))], [NewBatch(batch, "")])
    assert store.insights.ended_among([batch]) == set()

    worker.end(worker.take())

    assert store.insights.ended_among([batch]) == {batch}


def test_store_finds_which_job_another_job_is_waiting_for_under_a_concurrency_limit(store):
    """Jobs that use other limits or other keys are not returned."""
    for name in ("mail", "stripe"):
        limit(store, name, concurrency=1)
    pairs = [put(store, *limited_jobs(2, key, name=name)) for name in ("mail", "stripe") for key in "ab"]

    for holder, waiting in pairs:
        assert [ready.job_id for ready in store.ready_prerequisites([waiting])] == [holder]


def test_waiting_caller_is_woken_only_when_its_own_job_ends():
    errors = [StoreUnavailable("The server is down.")]

    def find_ended(ids):
        if errors:
            raise errors.pop()
        return {b"a"}.intersection(ids)

    watcher = EndWatcher(find_ended, SystemClock())
    for _ in range(2):
        with watcher.watch(b"b", 0) as other, watcher.watch(b"a", 0) as first, watcher.watch(b"a", 0) as second:
            first.result(30)
            second.result(30)
            assert not other.done()


@pytest.mark.parametrize(
    ("waited_us", "interval_us"), [(0, 3 * MS), (SECOND, 10 * MS), (5 * SECOND, 50 * MS), (HOUR, 250 * MS)]
)
def test_polling_for_a_result_slows_down_the_longer_the_caller_has_waited(waited_us, interval_us):
    assert poll_interval_us(waited_us) == interval_us
