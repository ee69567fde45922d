"""Real workers in which an async task blocks the event loop."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.crash import blocking_tasks as tasks
from tests.crash import tasks as crash_tasks
from tests.crash.harness import Harness, Process
from tests.support.waiting import until

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def same_store(harness: Harness) -> Iterator[None]:
    tasks.app.settings = crash_tasks.app.settings.with_arguments({"alert_after": "10s"})
    yield
    tasks.app.close()


def relet_worker(harness: Harness, **settings: str) -> Process:
    return harness.command("worker", "-A", tasks.__name__, **settings).ready()


def let_jobs_finish(harness: Harness) -> None:
    Path(f"{harness.marks_path}.go").touch()


def test_restart_as_advised_moves_the_blocker_to_a_child_and_runs_every_other_job_once(harness: Harness) -> None:
    path = harness.marks_path
    blocker = tasks.hang.enqueue(path)
    blocked = relet_worker(harness, grace="1s")
    until(lambda: harness.marks("blocks"))
    pairs = [tasks.app.enqueue_many([tasks.charge.call(path), tasks.mail.call(path)]) for _ in range(40)]

    until(lambda: len(harness.marks("mailed")) == 40)
    problem = until(lambda: [one for one in tasks.app.status().problems if one.kind == "worker_hung"])[0]
    assert f"job {blocker.id} of {tasks.hang.name} ({tasks.__file__}, line " in problem.what
    assert "restart the worker" in problem.next
    assert sum("has blocked the event loop" in line for line in blocked.stderr_lines()) == 1

    blocked.signal(signal.SIGTERM)
    blocked.ended()
    successor = relet_worker(harness)

    assert {(harness.ended(charge).state, harness.row(charge).attempt) for charge, _ in pairs} == {("succeeded", 0)}
    _, second_run = until(lambda: len(marks := harness.marks("blocks")) == 2 and marks)
    assert second_run.pid != successor.pid
    assert [mark.pid for mark in harness.marks("charged")] == [successor.pid] * 40
    assert len(harness.marks("mailed")) == 40
    assert not [one for one in tasks.app.status().problems if one.kind == "worker_hung"]
    let_jobs_finish(harness)
    assert harness.ended(blocker).state == "succeeded"


@pytest.mark.parametrize(
    ("task", "count"),
    [
        (tasks.hang, 1),
        (tasks.hang_in_wait_for, 1),
        (tasks.hang_behind_a_decorator, 1),
        (tasks.hang_in_a_step, 1),
        (tasks.hang_in_a_chunk, 2),
    ],
    ids=["plain", "wait_for", "decorator", "step", "chunk"],
)
def test_job_that_times_out_while_it_blocks_is_retried_in_a_child(harness: Harness, task, count: int) -> None:
    worker = relet_worker(harness)
    innocent = tasks.wait.options(timeout="10m").enqueue(harness.marks_path)
    until(lambda: harness.marks("waits"))
    jobs = tasks.app.enqueue_many([task.options(timeout="3s").call(harness.marks_path)] * count)

    first, *retries = until(lambda: len(marks := harness.marks("blocks")) > count and marks)

    assert first.pid == worker.pid
    assert worker.pid not in [mark.pid for mark in retries]
    assert {mark.job for mark in retries} == {str(job.id) for job in jobs}
    worker.signal(signal.SIGTERM)
    worker.ended()
    assert (harness.row(innocent).state, harness.row(innocent).suspicions) == ("ready", 0)


def test_embedded_worker_moves_no_job_to_a_child(harness: Harness) -> None:
    job = tasks.hang.enqueue(harness.marks_path)
    worker = harness.worker(tasks.app)
    until(lambda: harness.marks("blocks"))

    worker.stop()

    until(lambda: harness.row(job).state == "ready")
    let_jobs_finish(harness)
    assert harness.row(job).suspicions == 0
