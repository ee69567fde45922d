"""The store corrects only the retries that a wrong clock has delayed, and knows when the next job can start."""

import pytest

from relet.clock import DAY, HOUR, MINUTE, SECOND
from relet.store.port.store import Store
from tests.store.beds import Bed
from tests.store.helpers import Worker, news, put, put_new


def test_retry_times_are_corrected_after_the_system_clock_jumps_back(store: Store, bed: Bed):
    """Each retry moves back by the error of the clock at the time when its job failed."""
    now = store.now()
    worker = Worker(store, lease_us=DAY)
    jobs = put(store, *news(4))
    twice, on_time, once, rescheduled = worker.claim()
    worker.fail(twice)
    store.snooze(twice.job_id, None)
    twice = worker.take()
    worker.fail(on_time)
    for claim in (rescheduled, once, twice):
        bed.jump(HOUR)
        worker.fail(claim)
    bed.jump(-3 * HOUR)
    store.snooze(rescheduled.job_id, now + MINUTE)

    assert [store.correct_retries(1) for _ in range(3)] == [1, 1, 0]

    rows = store.insights.jobs_by_id(jobs)
    assert [rows[job_id].run_at for job_id in jobs] == [*[now + 10 * SECOND] * 3, now + MINUTE]
    ends = [[attempt.ended_at for attempt in store.insights.attempts(job_id)] for job_id in jobs[:3]]
    assert ends == [[now, now], [now], [now]]


def test_paused_empty_queue_does_not_affect_when_the_next_job_is_due(store: Store):
    put_new(store)
    store.pause_queue("empty", "ann", "", store.now() + MINUTE)
    store.pause_queue("default", "ann", "", store.now() + HOUR)
    assert store.next_start() == store.now() + HOUR


@pytest.mark.parametrize(("lasts_us", "wait_us"), [(MINUTE, MINUTE), (DAY, HOUR)])
def test_throttled_job_is_due_when_the_rate_allows_it_or_the_throttle_expires(
    store: Store, lasts_us: int, wait_us: int
):
    store.put_hold("customer", "acme", "1/h", store.now() + lasts_us, "ann", "")
    store.park(put(store, *news(2)), store.insights.holds()[0].name)
    assert store.wake_held(10) == 1
    store.promote(10)

    assert store.next_start() == store.now() + wait_us
