"""Rehearse `stall_timeout` with a real worker in each executor, and count the pages that each import has written."""

import signal
import time
from contextlib import closing, contextmanager

import apsw
import psycopg
import pytest

from tests.crash import stalling_tasks, tasks
from tests.crash.harness import Harness
from tests.crash.stalling_tasks import IMPORTS, PAGE_S, STALL_TIMEOUT_S
from tests.support.freezing import freeze_process
from tests.support.waiting import until

pytestmark = pytest.mark.slow

LONG = round(5 * STALL_TIMEOUT_S / PAGE_S)


@pytest.fixture(autouse=True)
def app_on_the_store(harness: Harness):
    stalling_tasks.app.settings = tasks.app.settings
    yield
    stalling_tasks.app.close()


def start_worker(harness: Harness, **settings: str):
    return harness.command("worker", "-A", "tests.crash.stalling_tasks:app", slots="30", **settings).ready()


def pages_of(harness: Harness, job) -> list[int]:
    return [int(mark.word.removeprefix("page-")) for mark in harness.marks() if mark.job == str(job.id)]


@contextmanager
def store_locked(harness: Harness):
    if harness.engine == "sqlite":
        with closing(apsw.Connection(harness.url.removeprefix("sqlite:///"))) as connection:
            connection.set_busy_timeout(30_000)
            connection.execute("begin immediate")
            yield
    else:
        with psycopg.connect(harness.url) as connection:
            connection.execute("lock table relet.step in exclusive mode")
            yield


def test_import_that_reports_progress_outlives_its_stall_timeout_five_times(harness: Harness):
    jobs = [task.enqueue(harness.marks_path, LONG, None) for task in IMPORTS]
    control = stalling_tasks.with_plain_timeout.enqueue(harness.marks_path, LONG, None)
    worker = start_worker(harness)

    for job in jobs:
        assert harness.ended(job, 120).state == "succeeded"
        assert pages_of(harness, job) == list(range(LONG))
    assert not [line for line in worker.stderr_lines() if "stalled" in line]
    assert harness.ended(control).state == "dead"


def test_hung_import_is_retried_from_its_checkpoint(harness: Harness):
    jobs = [task.enqueue(harness.marks_path, 8, 5) for task in IMPORTS]
    worker = start_worker(harness, cancel_grace="5s")  # A child must report its stack before it is killed.

    for job in jobs:
        assert harness.ended(job).state == "succeeded"
        assert pages_of(harness, job) == list(range(8))
    for job in (*jobs[:4], jobs[-1]):
        stalled = harness.store.insights.attempts(job.id.bytes)[0]
        assert stalled.outcome == "timeout"
        assert stalled.error.startswith("stalled: it reported no progress for 2s")
    for job in (jobs[0], jobs[2]):
        assert "in ask_a_dead_server" in harness.store.insights.attempts(job.id.bytes)[0].stack
    log = "\n".join(worker.stderr_lines())
    assert log.count("stalled: it reported no progress for 2s") >= len(jobs)


def test_wait_for_a_locked_store_is_not_a_stall(harness: Harness):
    jobs = [task.enqueue(harness.marks_path, 60, None) for task in IMPORTS]
    worker = start_worker(harness)
    until(lambda: all(pages_of(harness, job) for job in jobs))

    with store_locked(harness):
        time.sleep(2 * STALL_TIMEOUT_S)
        assert all(len(pages_of(harness, job)) < 60 for job in jobs)

    for job in jobs:
        assert harness.ended(job).state == "succeeded"
        assert pages_of(harness, job) == list(range(60))
    assert not [line for line in worker.stderr_lines() if "stalled" in line]


def test_freeze_of_the_worker_is_not_a_stall(harness: Harness):
    jobs = [task.enqueue(harness.marks_path, 60, None) for task in IMPORTS]
    worker = start_worker(harness)
    until(lambda: all(pages_of(harness, job) for job in jobs))

    freeze_process(worker.pid, harness.url)
    time.sleep(1.5 * STALL_TIMEOUT_S)
    worker.signal(signal.SIGCONT)

    for job in jobs:
        assert harness.ended(job).state == "succeeded"
        assert pages_of(harness, job) == list(range(60))
    assert not [line for line in worker.stderr_lines() if "stalled" in line]


def test_stalled_process_task_gets_halted_and_at_most_once_prevents_its_retry(harness: Harness):
    job = stalling_tasks.script.enqueue(harness.marks_path, round(2 * STALL_TIMEOUT_S / PAGE_S))
    harness.command("worker", "-A", "tests.crash.stalling_tasks:app", cancel_grace="20s")

    assert harness.ended(job).state == "dead"
    assert [mark.word for mark in harness.marks()] == ["reported", "stopped"]
    letter = stalling_tasks.app.dead.get(job.id)
    assert letter.reason == "interrupted"
    assert "stalled" in letter.error


def test_checkpoint_of_a_child_process_that_dies_starts_the_count_again(harness: Harness):
    job = stalling_tasks.dies_after_each_page.enqueue(harness.marks_path, 4)
    start_worker(harness)

    assert harness.ended(job).state == "succeeded"
    assert harness.history(job) == ["child_died"] * 4 + ["success"]
