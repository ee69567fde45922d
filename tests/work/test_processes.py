"""Test real worker processes that are killed, paused and stopped."""

import json
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from relet import State
from tests.support import warm
from tests.support.freezing import freeze_process
from tests.support.waiting import WAIT_SECONDS, until
from tests.work import tasks, untidy
from tests.work.conftest import Sandbox
from tests.work.timing import SHORT_LEASE

ROOT = Path(__file__).parents[2]
Start = Callable[..., "Process"]


class Process:
    """A worker process and the events that it prints."""

    def __init__(self, sandbox: Sandbox, lease: str, slots: int, lock_dir: str = "", heartbeat: str = "") -> None:
        self.out = sandbox.folder / f"out-{time.monotonic_ns()}"
        folder = lock_dir or str(sandbox.folder)
        command = [sys.executable, "-m", "tests.work.serve", sandbox.url, folder, lease, str(slots)]
        if heartbeat:
            command.append(heartbeat)
        with self.out.open("wb") as out:
            self.popen = warm.Popen(command, cwd=ROOT, stdout=out)
        self.pid = self.popen.pid

    def emitted(self, event: str) -> list[dict[str, Any]]:
        """Return the events with this name that the worker has printed so far."""
        lines = [json.loads(line) for line in self.out.read_text().split("\n")[:-1] if line.startswith("{")]
        return [line for line in lines if line["event"] == event]

    def ready(self) -> "Process":
        """Wait until the worker holds a lease, or until its first job has killed it before it could report that."""
        until(lambda: self.emitted("session.opened") or self.popen.poll() == -signal.SIGKILL)
        return self

    def kill(self) -> None:
        self.popen.kill()
        self.popen.wait()


@pytest.fixture
def start(any_sandbox: Sandbox) -> Iterator[Start]:
    """Provide a function that starts worker processes, and kill them after the test."""
    started: list[Process] = []

    def begin(lease: str = "60s", slots: int = 10, **more: Any) -> Process:
        started.append(Process(any_sandbox, lease, slots, **more))
        return started[-1].ready()

    yield begin
    for process in started:
        if process.popen.poll() is None:
            process.popen.send_signal(signal.SIGCONT)
            process.kill()


@pytest.mark.slow
def test_jobs_of_killed_worker_rerun_long_before_lease_expires(any_sandbox: Sandbox, start: Start) -> None:
    victim = start(lease="10m")
    jobs = [tasks.nap.enqueue(any_sandbox.ledger, 60) for _ in range(5)]
    until(lambda: len(any_sandbox.lines()) >= 5)
    start(lease="10m")
    victim.kill()
    until(lambda: sum(line.startswith("started 2") for line in any_sandbox.lines()) == 5)
    assert [job.result("45s") for job in jobs] == ["rested"] * 5
    rows = [any_sandbox.row(job) for job in jobs]
    assert [(row.epoch, row.attempt, row.crashes) for row in rows] == [(2, 0, 0)] * 5


@pytest.mark.slow
def test_job_of_a_worker_killed_on_another_host_runs_again_once_the_lease_expires(
    any_sandbox: Sandbox, start: Start, tmp_path: Path
) -> None:
    other_host = tmp_path / "elsewhere"
    other_host.mkdir()
    victim = start(**SHORT_LEASE, lock_dir=str(other_host))
    job = tasks.nap.enqueue(any_sandbox.ledger, 60)
    until(any_sandbox.lines)
    start(**SHORT_LEASE)
    victim.kill()
    assert job.result("45s") == "rested"
    assert any_sandbox.row(job).epoch == 2


@pytest.mark.slow
def test_frozen_worker_cannot_save_its_result_after_its_lease_expires(any_sandbox: Sandbox, start: Start) -> None:
    zombie = start(**SHORT_LEASE)
    job = tasks.wait_for_signal.enqueue(any_sandbox.ledger)
    until(any_sandbox.lines)
    freeze_process(zombie.pid, any_sandbox.url)
    any_sandbox.let_jobs_finish()
    start(**SHORT_LEASE)
    assert job.result("45s") == "finished"
    os.kill(zombie.pid, signal.SIGCONT)
    until(lambda: zombie.emitted("job.fenced"))
    until(lambda: zombie.emitted("session.lost"))  # Another thread reports this, so it may come second.
    row = any_sandbox.row(job)
    assert (row.state, row.epoch) == (State.SUCCEEDED, 2)
    until(lambda: len(zombie.emitted("session.opened")) >= 2)
    assert tasks.add.enqueue(1, 2).result("45s") == 3


@pytest.mark.slow
def test_frozen_worker_that_resumes_is_no_longer_counted_as_a_crash(any_sandbox: Sandbox, start: Start) -> None:
    frozen = start(**SHORT_LEASE)
    job = tasks.nap.enqueue(any_sandbox.ledger, 60, 60)
    until(any_sandbox.lines)
    freeze_process(frozen.pid, any_sandbox.url)
    until(any_sandbox.store.reclaim_expired)
    assert any_sandbox.row(job).suspicions == 1
    os.kill(frozen.pid, signal.SIGCONT)
    until(lambda: any_sandbox.row(job).epoch == 2)
    assert any_sandbox.row(job).suspicions == 0


@pytest.mark.slow
def test_first_sigterm_drains_and_exits_with_status_0(any_sandbox: Sandbox, start: Start) -> None:
    process = start(lease="10m")
    job = tasks.wait_for_signal.enqueue(any_sandbox.ledger)
    until(any_sandbox.lines)
    process.popen.terminate()
    until(lambda: process.emitted("worker.draining"))
    any_sandbox.let_jobs_finish()
    assert process.popen.wait(WAIT_SECONDS) == 0
    assert any_sandbox.row(job).state is State.SUCCEEDED
    assert not any_sandbox.store.insights.sessions()


def test_second_sigterm_requeues_running_jobs(any_sandbox: Sandbox, start: Start) -> None:
    process = start(lease="10m")
    job = tasks.wait_for_signal.enqueue(any_sandbox.ledger)
    until(any_sandbox.lines)
    process.popen.terminate()
    until(lambda: process.emitted("worker.draining"))
    process.popen.terminate()
    assert process.popen.wait(WAIT_SECONDS) == 0
    row = any_sandbox.row(job)
    assert (row.state, row.attempt, row.releases) == (State.READY, 0, 1)


@pytest.mark.slow
def test_only_the_job_that_keeps_crashing_workers_becomes_a_dead_letter(any_sandbox: Sandbox, start: Start) -> None:
    poison = tasks.poison.enqueue(any_sandbox.ledger)
    bystanders = [tasks.nap.enqueue(any_sandbox.ledger, 0.3) for _ in range(8)]
    process, deaths = start(), 0
    while not any_sandbox.row(poison).state.ended:
        if process.popen.poll() is not None:
            deaths += 1
            process = start()
        time.sleep(0.02)
    assert deaths <= 2, "alone in a child process it takes no worker down any more"
    assert [job.result("45s") for job in bystanders] == ["rested"] * 8
    row = any_sandbox.row(poison)
    assert (row.state, row.crashes, row.attempt) == (State.DEAD, 3, 0)
    (dead,) = tasks.app.dead.list()
    assert (dead.reason, dead.error) == ("poison", "its process was killed by signal 9 (SIGKILL; out of memory?)")
    assert all((r.attempt, r.crashes) == (0, 0) for r in map(any_sandbox.row, bystanders))


@pytest.mark.slow
def test_child_processes_die_with_worker(any_sandbox: Sandbox, start: Start) -> None:
    process = start()
    tasks.breed.options(timeout=60).enqueue(any_sandbox.ledger)
    until(lambda: len(any_sandbox.lines()) >= 2)
    family = [*psutil.Process(process.pid).children(recursive=True), psutil.Process(int(any_sandbox.lines()[0]))]
    process.kill()
    until(lambda: not any(one.is_running() for one in family))


@pytest.mark.slow
def test_worker_death_is_detected_even_if_a_task_forked_a_process_pool(any_sandbox: Sandbox, start: Start) -> None:
    victim = start(lease="60s")
    job = untidy.breed_copies.enqueue(any_sandbox.ledger)
    until(any_sandbox.lines)
    pool = [psutil.Process(int(pid)) for pid in any_sandbox.lines()[0].split()]
    start(lease="60s")
    victim.kill()
    assert job.result("45s") == "taken over"
    until(lambda: not any(one.is_running() for one in pool))


@pytest.mark.slow
def test_all_forked_descendants_are_killed_at_job_timeout(any_sandbox: Sandbox, start: Start) -> None:
    start()
    row = any_sandbox.run_until_time_limit(tasks.swarm, "timeout", lines=2 + 4 + 8 + 16 + 32)
    assert row.error == "ran into its timeout"
    swarm = {int(line) for line in any_sandbox.lines()}
    assert len(swarm) == 32
    until(lambda: not any(map(psutil.pid_exists, swarm)))
    assert tasks.add.enqueue(1, 2).result("45s") == 3


@pytest.mark.slow
def test_task_flooding_stdout_does_not_block_worker(any_sandbox: Sandbox, start: Start) -> None:
    start()
    tasks.flood.enqueue().result("45s")
    assert tasks.add.enqueue(1, 2).result("45s") == 3


@pytest.mark.slow
def test_process_task_finishes_when_sigterm_reaches_both_its_process_and_the_worker(
    any_sandbox: Sandbox, start: Start
) -> None:
    worker = start(lease="60s")
    job = tasks.signal_worker_and_self.enqueue(worker.pid)
    assert job.result("45s") == "finished"
    assert worker.popen.wait(45) == 0
