"""Job updates (progress, log lines and usage) are written once.

They are accepted only for a valid claim, or for a job that the same session has finished.
"""

from relet.job.outcome import Ended
from relet.job.settlement import SettleAnswer
from relet.store.port.store import Store
from relet.store.port.values import JobProgress, JobUpdates, JobUsage, LogLine
from tests.store.beds import BEGINNING
from tests.store.helpers import Worker, decide, news, put, put_new


def sample_updates(job_id: bytes, epoch: int, *numbers: int) -> JobUpdates:
    """Build a progress update, a log line and a usage entry for each number."""
    return JobUpdates(
        [JobProgress(job_id, epoch, float(n), f"step {n}") for n in numbers],
        [LogLine(job_id, epoch, n, BEGINNING + n, "info", f"line {n}", '{"a": 1}') for n in numbers],
        [JobUsage(job_id, epoch, n, "tokens", "12.000000000000000001", "t", None) for n in numbers],
    )


def test_progress_logs_and_usage_of_a_running_job_are_stored_in_order(store: Store):
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()

    worker.turn(updates=sample_updates(job_id, claim.epoch, 1, 2))

    row = store.insights.job(job_id)
    assert row is not None
    assert (row.percent, row.message) == (2.0, "step 2")
    assert store.insights.logs(job_id, (0, 0), 10) == list(sample_updates(job_id, 1, 1, 2).logs)
    assert store.insights.usage(job_id) == list(sample_updates(job_id, 1, 1, 2).usage)


def test_logs_and_usage_that_are_sent_twice_are_stored_once(store: Store):
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()

    for _ in range(2):
        worker.turn(updates=sample_updates(job_id, claim.epoch, 1, 2))

    assert len(store.insights.logs(job_id, (0, 0), 10)) == 2
    assert len(store.insights.usage(job_id)) == 2


def test_logs_and_usage_sent_together_with_the_result_of_a_job_are_stored(store: Store):
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()

    worker.turn([decide(claim, Ended.SUCCESS)], sample_updates(job_id, claim.epoch, 1))

    assert len(store.insights.logs(job_id, (0, 0), 10)) == 1
    assert len(store.insights.usage(job_id)) == 1


def test_logs_and_usage_are_saved_even_if_they_arrive_after_the_job_result(store: Store, other: Store):
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()
    assert other.begin_effects(worker.id).settle(decide(claim, Ended.SUCCESS), JobUpdates()) is SettleAnswer.ACCEPTED

    for _ in range(2):
        worker.turn(updates=sample_updates(job_id, claim.epoch, 1))

    assert store.insights.logs(job_id, (0, 0), 10) == list(sample_updates(job_id, 1, 1).logs)
    assert store.insights.usage(job_id) == list(sample_updates(job_id, 1, 1).usage)


def test_worker_cannot_add_logs_or_usage_to_a_job_finished_by_another_worker(store: Store):
    job_id = put_new(store)
    zombie, heir = Worker(store), Worker(store)
    zombie.take()
    store.reclaim(zombie.id, "killed")
    heir.end(heir.take())

    for epoch in (1, 2):
        zombie.turn(updates=sample_updates(job_id, epoch, 1))

    assert store.insights.logs(job_id, (0, 0), 10) == []
    assert store.insights.usage(job_id) == []


def test_logs_and_usage_sent_after_a_worker_gave_the_job_back_are_rejected(store: Store):
    job_id = put_new(store)
    worker = Worker(store)
    claim = worker.take()
    worker.end(claim, Ended.RELEASE)

    worker.turn(updates=sample_updates(job_id, claim.epoch, 1))

    assert store.insights.logs(job_id, (0, 0), 10) == []
    assert store.insights.usage(job_id) == []


def test_progress_logs_and_usage_from_a_worker_that_lost_the_job_are_rejected(store: Store):
    job_id = put_new(store)
    zombie, heir = Worker(store), Worker(store)
    claim = zombie.take()
    store.reclaim(zombie.id, "killed")
    heir.take()

    for epoch in (claim.epoch, claim.epoch + 1):
        zombie.turn(updates=sample_updates(job_id, epoch, 1))

    row = store.insights.job(job_id)
    assert row is not None
    assert (row.percent, row.message) == (None, None)
    assert store.insights.logs(job_id, (0, 0), 10) == []
    assert store.insights.usage(job_id) == []


def test_progress_and_logs_from_an_earlier_run_of_the_job_are_rejected(store: Store):
    job_id = put_new(store)
    worker = Worker(store)
    worker.end(worker.take(), Ended.RELEASE)
    worker.take()

    worker.turn(updates=sample_updates(job_id, 1, 1))

    assert store.insights.logs(job_id, (0, 0), 10) == []
    row = store.insights.job(job_id)
    assert row is not None
    assert row.percent is None


def test_progress_and_logs_of_one_job_do_not_appear_on_another_job(store: Store):
    first, second = put(store, *news(2))
    worker = Worker(store)
    worker.claim()

    worker.turn(updates=sample_updates(first, 1, 1))

    row = store.insights.job(second)
    assert row is not None
    assert row.percent is None
    assert store.insights.logs(second, (0, 0), 10) == []


def test_a_valid_log_line_is_stored_even_if_another_in_the_same_request_is_rejected(store: Store):
    mine, theirs = put(store, *news(2))
    worker, zombie = Worker(store), Worker(store)
    assert worker.take().job_id == mine
    assert zombie.take().job_id == theirs

    both = JobUpdates(logs=[*sample_updates(theirs, 1, 1).logs, *sample_updates(mine, 1, 1).logs])
    worker.turn(updates=both)

    assert len(store.insights.logs(mine, (0, 0), 10)) == 1
    assert store.insights.logs(theirs, (0, 0), 10) == []


def test_progress_of_a_job_outlasts_the_death_of_its_worker(store: Store):
    job_id = put_new(store)
    worker = Worker(store)
    worker.take()
    worker.turn(updates=sample_updates(job_id, 1, 50))
    store.reclaim(worker.id, "killed")
    Worker(store).take()

    row = store.insights.job(job_id)
    assert row is not None
    assert (row.percent, row.message) == (50.0, "step 50")
