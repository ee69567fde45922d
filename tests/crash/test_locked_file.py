"""Worker processes whose SQLite file is locked for longer than their lease."""

from contextlib import closing

import apsw
import pytest

from relet import State
from relet.app.tasks.task import AnyTask
from relet.operations.problems.find import find_problems
from relet.operations.problems.snapshot import read_snapshot
from tests.crash import tasks
from tests.crash.harness import Harness
from tests.support.freezing import stop
from tests.support.waiting import until
from tests.work.timing import SHORT_LEASE, SHORT_LEASE_S, expire_timeouts

pytestmark = pytest.mark.slow


def file_of(harness: Harness) -> str:
    return harness.url.removeprefix("sqlite:///")


@pytest.mark.parametrize("task", [tasks.lock_in_thread, tasks.lock_in_child], ids=["thread", "process"])
def test_job_that_locks_the_file_and_its_neighbour_run_once(sqlite_harness: Harness, task: AnyTask) -> None:
    harness = sqlite_harness
    workers = [harness.process(**SHORT_LEASE).ready() for _ in range(2)]
    neighbour = tasks.fetch.enqueue(harness.marks_path, 1)
    until(lambda: harness.marks("began"))
    job = task.enqueue(harness.marks_path, file_of(harness), SHORT_LEASE_S + 1)
    until(lambda: harness.marks("locked"))
    harness.process(**SHORT_LEASE, lock_dir=str(harness.folder / "other"))
    until(
        lambda: (
            all(session.waits_for_lock for session in harness.store.insights.sessions()) or harness.marks("locked")[1:]
        )
    )
    harness.path.with_suffix(".go").touch()

    assert [(row.state, row.epoch) for row in map(harness.ended, (job, neighbour))] == [(State.SUCCEEDED, 1)] * 2
    assert not any(worker.events_named("session.lost") for worker in workers)


def test_worker_that_freezes_during_the_lock_loses_its_job(sqlite_harness: Harness) -> None:
    harness = sqlite_harness
    frozen = harness.process(**SHORT_LEASE).ready()
    job = tasks.fetch.enqueue(harness.marks_path, 1)
    until(lambda: harness.marks("began"))
    with closing(apsw.Connection(file_of(harness))) as other:
        other.set_busy_timeout(60_000)
        other.execute("begin immediate")
        until(lambda: list(harness.folder.glob("*-lease-*")))
        stop(frozen.pid)
    harness.path.with_suffix(".go").touch()
    harness.process(**SHORT_LEASE)

    assert harness.ended(job).epoch == 2


def test_helper_process_keeps_the_lease_of_a_job_that_holds_the_lock_and_the_gil(sqlite_harness: Harness) -> None:
    sqlite_harness.process(**SHORT_LEASE, hold_lease="5m").ready()
    row = sqlite_harness.ended(tasks.lock_with_gil.enqueue(sqlite_harness.marks_path, SHORT_LEASE_S + 1))

    assert (row.state, row.epoch) == (State.SUCCEEDED, 1)
    assert not sqlite_harness.processes[0].events_named("session.lost")


HANGING = pytest.mark.parametrize(
    "task", [tasks.hang_with_lock_in_thread, tasks.hang_with_lock_in_child], ids=["thread", "process"]
)


@HANGING
def test_job_that_hangs_with_the_lock_is_named_and_a_kill_frees_the_file(
    sqlite_harness: Harness, task: AnyTask
) -> None:
    harness = sqlite_harness
    worker = harness.process(**SHORT_LEASE).ready()
    job = task.enqueue(harness.marks_path)

    (named,) = until(lambda: worker.events_named("job.runs_during_lock"))
    assert named["job"] == str(job.id)
    assert "in _hang_with_lock" in named["stack"]
    assert [int(event["pid"]) for event in worker.events_named("store.locked")] == [worker.pid]
    assert "is alive but cannot write" in str(tasks.app.why(job.id))
    problems = find_problems(read_snapshot(harness.store))
    assert [problem.kind for problem in problems] == ["worker_hung"]

    worker.kill()
    harness.path.with_suffix(".go").touch()
    harness.process()
    assert harness.ended(job).state is State.SUCCEEDED


@HANGING
def test_timeout_frees_the_file(sqlite_harness: Harness, task: AnyTask) -> None:
    worker = sqlite_harness.worker(cancel_grace=0)
    job = task.options(timeout="1h", max_attempts=1).enqueue(sqlite_harness.marks_path)
    until(lambda: sqlite_harness.marks("locked"))
    expire_timeouts(worker)

    assert sqlite_harness.ended(job).state is State.DEAD
    sqlite_harness.path.with_suffix(".go").touch()
