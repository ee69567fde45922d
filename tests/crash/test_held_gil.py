"""Worker processes in which a job holds the GIL for longer than the lease."""

import signal
import sys

import pytest

from relet import State
from tests.crash import tasks
from tests.crash.harness import Harness
from tests.support.freezing import freeze_process
from tests.support.programs import IS_FREE_THREADED
from tests.support.waiting import WAIT_SECONDS, until
from tests.work.timing import SHORT_LEASE, SHORT_LEASE_S

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(IS_FREE_THREADED or sys.platform != "linux", reason="needs a GIL, and Linux to notice it"),
]


def test_lone_worker_finishes_the_job_in_its_second_run_and_still_loses_jobs_when_frozen(harness: Harness) -> None:
    worker = harness.process(**SHORT_LEASE).ready()
    row = harness.ended(tasks.always_hold_gil.enqueue(harness.marks_path, SHORT_LEASE_S + 1), 2 * WAIT_SECONDS)
    assert (row.state, row.epoch, row.attempt) == (State.SUCCEEDED, 2, 0)
    assert worker.events_named("lease.helper_started")

    job = tasks.fetch.enqueue(harness.marks_path, 1)
    until(lambda: len(harness.marks("began")) == 3)
    freeze_process(worker.pid, harness.url)
    harness.process(**SHORT_LEASE)
    until(lambda: harness.row(job).epoch == 2)
    worker.signal(signal.SIGCONT)
    until(lambda: harness.row(job).suspicions == 0)
    assert len(worker.events_named("lease.gil_held")) == 1, "The freeze is not blamed on the GIL."


@pytest.mark.parametrize(
    ("count", "seconds"), [(1, SHORT_LEASE_S), (4, SHORT_LEASE_S + 3)], ids=["released", "reclaimed"]
)
def test_third_run_is_in_a_child_if_no_worker_has_a_helper(harness: Harness, count: int, seconds: int) -> None:
    workers = [harness.process(**SHORT_LEASE, hold_lease="0").ready() for _ in range(count)]
    job = tasks.always_hold_gil.enqueue(harness.marks_path, seconds)
    row = harness.ended(job, 2 * WAIT_SECONDS)

    assert (row.state, row.epoch, row.attempt) == (State.SUCCEEDED, 3, 0)
    assert job.result(0) not in [worker.pid for worker in workers]
    assert not any(worker.events_named("lease.helper_started") for worker in workers)
