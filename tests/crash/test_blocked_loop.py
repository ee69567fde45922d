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
    "task",
    [tasks.hang, tasks.hang_in_wait_for, tasks.hang_behind_a_decorator, tasks.hang_in_a_step],
    ids=["plain", "wait_for", "decorator", "step"],
)
def test_job_that_times_out_while_it_blocks_is_retried_in_a_child(harness: Harness, task) -> None:
    worker = relet_worker(harness)
    innocent = tasks.wait.options(timeout="10m").enqueue(harness.marks_path)
    until(lambda: harness.marks("waits"))
    job = task.options(timeout="3s").enqueue(harness.marks_path)

    first, retry, *_ = until(lambda: len(marks := harness.marks("blocks")) > 1 and marks)

    assert first.pid == worker.pid != retry.pid
    assert retry.job == str(job.id)
    worker.signal(signal.SIGTERM)
    worker.ended()
    assert (harness.row(innocent).state, harness.row(innocent).suspicions) == ("ready", 0)


def test_chunk_that_blocks_at_a_restart_is_made_smaller_before_its_items_get_a_child_each(harness: Harness) -> None:
    jobs = tasks.app.enqueue_many([tasks.hang_in_a_chunk.call(harness.marks_path)] * 2)
    for number in (1, 2):
        worker = relet_worker(harness, grace="100ms")
        assert until(lambda: harness.marks("blocks")[number - 1 :])[0].pid == worker.pid  # noqa: B023  it is called at once
        worker.signal(signal.SIGTERM)
        worker.ended()
        assert [harness.row(job).suspicions for job in jobs] == [number] * 2

    worker = relet_worker(harness)

    in_children = until(lambda: len(marks := harness.marks("blocks")[2:]) == 2 and marks)
    assert len({worker.pid, *(mark.pid for mark in in_children)}) == 3
    let_jobs_finish(harness)
    assert [harness.ended(job).state for job in jobs] == ["succeeded"] * 2


def test_embedded_worker_moves_no_job_to_a_child(harness: Harness) -> None:
    job = tasks.hang.enqueue(harness.marks_path)
    worker = harness.worker(tasks.app)
    until(lambda: harness.marks("blocks"))

    worker.stop()

    until(lambda: harness.row(job).state == "ready")
    let_jobs_finish(harness)
    assert harness.row(job).suspicions == 0
