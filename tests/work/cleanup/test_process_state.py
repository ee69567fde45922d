"""Test that state or subprocesses that a task leaves in its process do not affect the next task."""

import gc
import os
import sys
from contextlib import closing
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests.support.waiting import until
from tests.work import tasks, untidy
from tests.work.conftest import Sandbox

RESTORABLE = {"alarm", "timer", "handler", "sigterm", "folder", "environment", "umask", "output", "loop"}


@pytest.mark.slow
def test_changes_that_a_job_makes_to_its_process_are_not_visible_to_the_next_job(any_sandbox: Sandbox) -> None:
    any_sandbox.worker(slots=1)
    untouched = untidy.look.enqueue().result("45s")
    for habit in untidy.HABITS:
        before = tasks.pid_apart.enqueue().result("45s")
        assert untidy.leave.enqueue(habit).result("45s") == before
        assert untidy.look.enqueue().result("45s") == untouched, habit
        if habit in RESTORABLE:
            assert tasks.pid_apart.enqueue().result("45s") == before, f"{habit} is no reason to begin anew"


@pytest.mark.slow
@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_consecutive_process_tasks_can_use_multiprocessing_pools(any_sandbox: Sandbox, method: str) -> None:
    any_sandbox.worker(slots=1)
    found = [untidy.total.enqueue(method, [-1, 2, -3]).result("60s") for _ in range(3)]
    assert found == [[found[0][0], 12]] * 3


@pytest.mark.slow
@pytest.mark.parametrize(
    "task",
    [untidy.fork_apart, untidy.fork_apart_async, untidy.fork_plainly, untidy.fork_async],
    ids=lambda task: task.name,
)
def test_process_forked_by_a_task_exits_when_it_reaches_the_end_of_the_task_function(
    any_sandbox: Sandbox, task: Any
) -> None:
    any_sandbox.worker(slots=1)
    jobs = [task.enqueue(any_sandbox.ledger, how) for how in ("return", "exit", "raise")]
    assert [job.result("45s") for job in jobs] == [0, 7, 1]
    assert any_sandbox.lines() == ["copied"] * 3
    assert [any_sandbox.row(job).epoch for job in jobs] == [1, 1, 1]
    assert tasks.pid_apart.enqueue().result("45s")
    assert tasks.add.enqueue(1, 2).result("45s") == 3


@pytest.mark.skipif(sys.platform != "linux", reason="without /proc, the resource tracker is killed with the task")
def test_shared_memory_of_killed_task_is_removed(any_sandbox: Sandbox) -> None:
    any_sandbox.worker()
    assert any_sandbox.run_until_time_limit(untidy.share, "timeout", lines=1).error == "ran into its timeout"
    (name,) = any_sandbox.lines()
    until(lambda: not Path("/dev/shm", name).exists())


@pytest.mark.slow
def test_async_tasks_in_a_child_process_can_reuse_the_same_client_object_across_jobs(any_sandbox: Sandbox) -> None:
    any_sandbox.worker(slots=1)
    found = [untidy.ask.enqueue(number).result("45s") for number in range(4)]
    assert found == [[found[0][0], number * 2] for number in range(4)]


@pytest.mark.slow
def test_background_asyncio_task_runs_between_jobs_until_process_exits(any_sandbox: Sandbox) -> None:
    worker = any_sandbox.worker(slots=1)
    pid = untidy.leave_a_task.enqueue(any_sandbox.ledger).result("45s")
    assert untidy.rest.enqueue(0.5).result("45s") == pid
    seen = len(any_sandbox.lines())
    until(lambda: len(any_sandbox.lines()) > seen + 2)
    assert tasks.pid_apart.enqueue().result("45s") == pid
    for child in set(worker._process_pool._processes.values()):  # pyright: ignore[reportPrivateUsage]  as after a minute without jobs
        child.request_exit()
    until(lambda: any_sandbox.lines()[-1] == "ended")
    until(lambda: not psutil.pid_exists(pid))


@pytest.mark.slow
def test_chdir_in_task_does_not_break_relative_store_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with closing(Sandbox("sqlite:///jobs.db", tmp_path)) as sandbox:
        sandbox.worker(slots=1)
        assert untidy.write_from_elsewhere.enqueue().result("45s") == "done"
        until(lambda: Path.cwd() == Path("/"))
        assert untidy.write_here.enqueue().result("45s") == "done"


@pytest.mark.slow
def test_process_tasks_start_in_original_working_directory(any_sandbox: Sandbox) -> None:
    here = Path.cwd()
    any_sandbox.worker(slots=1)
    try:
        untidy.go_elsewhere.enqueue().result("45s")
        assert untidy.look.enqueue().result("45s")["folder"] == str(here)
    finally:
        os.chdir(here)


@pytest.mark.filterwarnings("ignore:unclosed database:ResourceWarning")
@pytest.mark.slow
@pytest.mark.parametrize("task", [untidy.drop, untidy.drop_async, untidy.drop_apart], ids=lambda task: task.name)
def test_connection_leaked_by_failed_task_does_not_keep_sqlite_locked(sandbox: Sandbox, task: Any) -> None:
    sandbox.worker(slots=1)
    gc.disable()  # An idle worker allocates too little to trigger the garbage collector.
    try:
        assert "no route" in sandbox.ended(task.enqueue(str(sandbox.folder / "jobs.db"))).error
    finally:
        gc.enable()
