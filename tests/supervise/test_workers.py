"""Real workers and a real web server under `relet up`: jobs and requests survive kills, reloads and scaling."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from threading import Event, Thread
from typing import Any

import pytest

from relet import App, Job
from tests.support.up import ColdUp, Up, alive, free_port
from tests.support.waiting import until
from tests.work.timing import SHORT_LEASE

TASKS = """\
import os, time
from relet import App
app = App("sqlite:///jobs.db")

@app.task
def nap(seconds: float, hold: str = "") -> int:
    with open("runs", "a") as runs:
        runs.write(f"{os.getpid()}\\n")
    time.sleep(seconds)
    while hold and os.path.exists(hold):
        time.sleep(0.01)
    return os.getpid()

@app.task
def wait_for_file(name: str) -> None:
    while not os.path.exists(name):
        time.sleep(0.05)

@app.task(queue="ill")
def grow() -> None:
    data = b"x" * 150_000_000
    time.sleep(60)

@app.task(queue="ill")
async def block_the_loop() -> None:
    time.sleep(60)
"""

WORKER = {"slots": 4, "queues": "default=1"}
PROGRAMS = {"primary": WORKER, "backup": WORKER, "web": {}}
ILL = {
    "queues": "ill=1",
    "max_memory_restart": "90M",
    "hang_timeout": "5s",
    "kill_timeout": "1s",
    "grace": "1s",
    **SHORT_LEASE,
}


@pytest.fixture(scope="module")
def port() -> int:
    return free_port()


@pytest.fixture(scope="module")
def programs(port: int) -> dict[str, Any]:
    return {**PROGRAMS, "web": {"args": f"--port {port}"}}


@pytest.fixture(scope="module")
def shared_up(tmp_path_factory: pytest.TempPathFactory, programs: dict[str, Any]) -> Iterator[Up]:
    with ColdUp(tmp_path_factory.mktemp("workers"), programs, tasks=TASKS) as up:
        yield up


@pytest.fixture
def up(shared_up: Up, programs: dict[str, Any]) -> Up:
    """The supervisor of this module, with its original settings file and all programs online. Never stop it."""
    shared_up.configure(programs)
    for name in programs:
        shared_up.until(name, "online")
    return shared_up


@pytest.fixture
def app(up: Up) -> Iterator[App]:
    with App(f"sqlite:///{up.folder}/jobs.db") as app:
        yield app


def runs(up: Up) -> list[int]:
    """Return the PID of each run."""
    lines = (up.folder / "runs").read_text().splitlines() if (up.folder / "runs").exists() else []
    return [int(pid) for pid in lines]


def start_held_job(app: App, up: Up, seconds: float = 0) -> tuple[str, int]:
    """Start a job that sleeps, then runs until the file `hold` is deleted. Return its id and its worker's PID."""
    before = len(runs(up))
    (up.folder / "hold").touch()
    job = app.enqueue_by_name("tasks.nap", {"seconds": seconds, "hold": "hold"})
    return str(job.id), until(lambda: runs(up)[before:])[0]


@pytest.mark.slow
def test_job_of_a_killed_worker_runs_again_without_waiting_for_the_lease_to_expire(up: Up, app: App) -> None:
    before = len(runs(up))
    job_id, pid = start_held_job(app, up)
    name = next(name for name, slot in up.slots().items() if slot.pid == pid)
    os.kill(pid, signal.SIGKILL)
    again = until(lambda: runs(up)[before + 1 :])[0]
    (up.folder / "hold").unlink()
    assert again != pid
    assert app.job(job_id).result("45s") == again
    until(lambda: up.until(name, "online").pid != pid)
    assert f"its process {pid} is gone" in (app.job(job_id).attempts[0].error or "")


def exit_causes(up: Up, slot: str) -> list[str]:
    """Return the exit causes of the slot's processes."""
    return [event["cause"] for event in up.events(slot) if event["event"] == "slot.ended"]


@pytest.mark.slow
@pytest.mark.parametrize(("task", "cause"), [("grow", "MB of memory"), ("block_the_loop", "no progress: loop")])
def test_worker_is_killed_when_its_job_exhausts_memory_or_blocks_the_event_loop(
    tmp_path: Path, task: str, cause: str
) -> None:
    """If the job were released instead, it would use no attempt and run again forever."""
    # The job also harms the next worker, which would disturb later tests under a shared supervisor.
    with ColdUp(tmp_path, {"ill": ILL}, tasks=TASKS) as up, App(f"sqlite:///{tmp_path}/jobs.db") as app:
        up.until("ill", "online")
        job = app.enqueue_by_name(f"tasks.{task}", {}, queue="ill")
        assert until(lambda: job.attempts, 60)[0].outcome == "lost"
        until(lambda: [one for one in exit_causes(up, "ill") if cause in one and "killed by" in one], 60)


@pytest.mark.slow
def test_reload_loses_no_job_repeats_no_job_and_drops_no_request(up: Up, app: App, port: int) -> None:
    for name in ("primary", "backup", "web"):
        up.until(name, "online")
    before = {name: slot.pid for name, slot in up.slots().items()}
    job_id, pid = start_held_job(app, up)
    answers: list[int] = []
    jobs: list[Job[object]] = []
    over = Event()

    def visit() -> None:
        while not over.wait(0.02):
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/livez", timeout=10) as answer:
                answers.append(answer.status)
            jobs.append(app.enqueue_by_name("tasks.nap", {"seconds": 0.1}))

    visitor = Thread(target=visit)
    visitor.start()
    try:
        answer = up.reload()
        until(lambda: len(answers) > 20)
        assert visitor.is_alive(), "no request has failed"
    finally:
        (up.folder / "hold").unlink()
        over.set()
        visitor.join()
    assert answer.good, answer.said
    after = {slot.name: slot.pid for slot in answer.slots}
    assert all(after[name] != before[name] for name in before)
    for job in jobs:
        job.result("60s")
    assert [[one.outcome for one in job.attempts] for job in jobs] == [["success"]] * len(jobs)
    assert set(answers) == {200}
    assert app.job(job_id).result("45s") == pid  # the old process has finished it


@pytest.mark.slow
def test_reload_stops_at_first_worker_that_fails_to_start(up: Up, app: App, programs: dict[str, Any]) -> None:
    before = {name: slot.pid for name, slot in up.slots().items()}
    up.configure({**programs, "primary": {**WORKER, "app": "no_such_module"}})
    answer = up.reload("primary", "backup")
    assert not answer.good
    assert "backup not reloaded" in answer.said
    assert {name: slot.pid for name, slot in up.slots().items()} == before
    assert app.enqueue_by_name("tasks.nap", {"seconds": 0}).result("45s")


def test_reload_with_invalid_config_changes_nothing(up: Up, programs: dict[str, Any]) -> None:
    before = {name: slot.pid for name, slot in up.slots().items()}
    up.configure({**programs, "primary": {"max_memroy_restart": "1G"}})
    answer = up.reload()
    assert not answer.good
    assert "Did you mean max_memory_restart?" in answer.said
    assert {name: slot.pid for name, slot in up.slots().items()} == before


@pytest.mark.slow
def test_sigttin_adds_worker_and_sigttou_removes_worker(up: Up) -> None:
    up.signal(signal.SIGTTIN)
    until(lambda: "primary-2" in up.slots())
    up.signal(signal.SIGTTOU)
    until(lambda: "primary-2" not in up.slots())


@pytest.mark.slow
def test_idle_supervisor_uses_little_cpu_and_memory(up: Up) -> None:
    def spent() -> float:
        fields = Path(f"/proc/{up.popen.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    before = spent()
    time.sleep(4)
    assert (spent() - before) / 4 < 0.02
    rss = int(Path(f"/proc/{up.popen.pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")
    assert rss < 40 * 2**20


@pytest.mark.slow
def test_second_supervisor_in_same_folder_refuses_to_start(up: Up) -> None:
    second = subprocess.run(
        [sys.executable, "-m", "relet", "up"], cwd=up.folder, capture_output=True, text=True, check=False
    )
    assert second.returncode == 4
    assert f"process {up.popen.pid}" in second.stderr


@pytest.mark.slow
def test_job_interrupted_by_killing_the_supervisor_finishes_under_a_new_supervisor(
    tmp_path: Path,
) -> None:
    programs = {"primary": WORKER, "backup": WORKER, "web": {"args": f"--port {free_port()}"}}
    with App(f"sqlite:///{tmp_path}/jobs.db") as app:
        with Up(tmp_path, programs, tasks=TASKS) as up:
            pids = [up.until(name, "online").pid for name in programs]
            job_id, _ = start_held_job(app, up, 2.5)
            up.popen.kill()
            up.popen.wait()
            (tmp_path / "hold").unlink()
            until(lambda: not alive(pids))
        with Up(tmp_path, {"primary": WORKER}, tasks=TASKS) as successor:
            successor.until("primary", "online")
            assert app.job(job_id).result("45s")
            assert successor.end() == 0


@pytest.mark.slow
def test_autoscaling_adds_worker_under_load_and_removes_idle_worker(tmp_path: Path) -> None:
    program = {"slots": 2, "grace": "0s", "max_instances": 2, "scale_cooldown": "1ms"}
    with App(f"sqlite:///{tmp_path}/jobs.db") as app:
        *_, long = [app.enqueue_by_name("tasks.wait_for_file", {"name": name}) for name in ("go", "go", "never")]
        with Up(tmp_path, {"primary": program}, tasks=TASKS) as up:
            until(lambda: long.info().state == "running")
            assert len(up.slots()) == 2
            (tmp_path / "go").touch()
            [left] = until(lambda: slots if len(slots := list(up.slots().values())) == 1 else [])
            assert left.running == 1
            assert long.info().state == "running"
