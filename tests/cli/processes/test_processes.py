"""Start real worker processes, run jobs on them, and control them with signals and commands."""

from __future__ import annotations

import json
import os
import pty
import select
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from tests.cli.conftest import SampleStore
from tests.support import warm
from tests.support.waiting import until

RELET = [sys.executable, "-m", "relet"]
TIMEOUT = 30.0

TASKS = """
from relet import App, Context
import os, time

app = App()


@app.task
async def greet(name: str) -> str:
    return f"hello {name}"


@app.task
def slow(ctx: Context, seconds: float) -> str:
    open("started", "w").close()
    end = time.monotonic() + seconds
    while time.monotonic() < end or os.path.exists("hold"):
        time.sleep(0.01)
        ctx.raise_if_cancelled()
    return "done"


@app.task(retry=1)
def fail() -> None:
    raise ValueError("boom")
"""


class Project:
    """A directory with an app, and the processes that a test starts in it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.running: list[subprocess.Popen[str]] = []
        known = ("RELET_", "WORKER_", "MAX_CONCURRENT_JOBS")
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(known)}
        (folder / "tasks.py").write_text(TASKS)

    def run(self, *argv: str, **env: str) -> subprocess.CompletedProcess[str]:
        return warm.run(
            [*RELET, *argv],
            cwd=self.folder,
            env={**self.env, **env},
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
            check=False,
        )

    def start(self, *argv: str, ready: bool = True, **env: str) -> subprocess.Popen[str]:
        process = warm.Popen(
            [*RELET, *argv], cwd=self.folder, env={**self.env, **env}, stderr=subprocess.PIPE, text=True
        )
        self.running.append(process)
        if ready:
            read_until(process, "is ready")
        return process

    def wait_for(self, file: str) -> None:
        until((self.folder / file).exists, TIMEOUT)

    def close(self) -> None:
        for process in self.running:
            process.kill()
            process.communicate(timeout=TIMEOUT)


def read_until(process: subprocess.Popen[str], words: str) -> str:
    """Read the process's stderr up to the first line that contains `words`, and return the text."""
    assert process.stderr is not None
    said: list[str] = []
    for line in process.stderr:
        said.append(line)
        if words in line:
            return "".join(said)
    raise AssertionError(f"it ended without saying {words!r}:\n{''.join(said)}")


def ended(process: subprocess.Popen[str]) -> tuple[int, str]:
    """Wait for the process to exit, and return its exit status and remaining stderr."""
    _, said = process.communicate(timeout=TIMEOUT)
    return process.returncode, said


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Project]:
    project = Project(tmp_path)
    yield project
    project.close()


@pytest.mark.slow
def test_project_created_by_init_can_start_a_worker_and_run_an_enqueued_job(tmp_path: Path) -> None:
    project = Project(tmp_path)
    (tmp_path / "tasks.py").unlink()
    try:
        assert project.run("init").returncode == 0
        worker = project.start("worker")
        done = project.run("enqueue", "greet", "name=World", "--wait", "--timeout", "20s")
        assert (done.returncode, done.stdout) == (0, "Hello, World!\n")
        done = project.run("enqueue", "count_words", "text=a b c", "--wait", "--timeout", "20s", "--json")
        assert json.loads(done.stdout)["result"] == 3
        worker.send_signal(signal.SIGTERM)
        assert ended(worker)[0] == 0
        assert json.loads(project.run("workers", "ls", "--json").stdout)["workers"] == []
    finally:
        project.close()


@pytest.mark.slow
def test_same_project_runs_on_postgres_by_changing_only_the_database_url(project: Project, pg_url: str) -> None:
    assert project.run("enqueue", "greet", "Ann", RELET_URL=pg_url).returncode == 4  # not migrated yet
    assert project.run("migrate", RELET_URL=pg_url).returncode == 0
    worker = project.start("worker", RELET_URL=pg_url)
    done = project.run("enqueue", "greet", "Ann", "--wait", "--timeout", "20s", RELET_URL=pg_url)
    assert (done.returncode, done.stdout) == (0, "hello Ann\n")
    worker.send_signal(signal.SIGTERM)
    assert ended(worker)[0] == 0


@pytest.mark.slow
def test_worker_finishes_its_running_job_and_exits_cleanly_after_the_first_sigterm(project: Project) -> None:
    worker = project.start("worker")
    (project.folder / "hold").touch()
    job_id = project.run("enqueue", "slow", "1").stdout.strip()
    project.wait_for("started")
    worker.send_signal(signal.SIGTERM)
    read_until(worker, "draining")
    (project.folder / "hold").unlink()
    assert ended(worker)[0] == 0
    job = json.loads(project.run("jobs", "show", job_id, "--json").stdout)["job"]
    assert (job["state"], job["result"]) == ("succeeded", "done")


@pytest.mark.slow
@pytest.mark.parametrize("level", ["info", "warning"])
def test_worker_says_once_that_it_is_draining_and_has_stopped(project: Project, level: str) -> None:
    project.run("enqueue", "slow", "0")
    worker = project.start("worker", "--log-level", level, ready=False)
    project.wait_for("started")
    worker.send_signal(signal.SIGTERM)
    said = ended(worker)[1]
    assert (said.count("draining"), said.count("stopped")) == (1, 1), said


@pytest.mark.slow
def test_second_sigint_makes_the_worker_requeue_running_jobs_without_counting_a_failed_attempt(
    project: Project,
) -> None:
    worker = project.start("worker", "--grace", "60s")
    job_id = project.run("enqueue", "slow", "60").stdout.strip()
    project.wait_for("started")
    worker.send_signal(signal.SIGINT)
    read_until(worker, "Signal again to requeue them now")
    worker.send_signal(signal.SIGINT)
    status, said = ended(worker)
    assert status == 130
    assert "were requeued" in said
    job = json.loads(project.run("jobs", "show", job_id, "--json").stdout)["job"]
    assert (job["state"], job["failed_attempts"], job["crashes"], job["releases"]) == ("ready", 0, 0, 1)


@pytest.mark.slow
def test_third_shutdown_signal_kills_the_worker_immediately(project: Project) -> None:
    worker = project.start("worker", "--grace", "60s")
    project.run("enqueue", "slow", "60")
    project.wait_for("started")
    worker.send_signal(signal.SIGTERM)
    read_until(worker, "Signal again to requeue them now")
    # Otherwise the worker might requeue its jobs and exit before the third signal arrives.
    worker.send_signal(signal.SIGSTOP)
    # A later signal could be delivered before SIGSTOP.
    until(lambda: psutil.Process(worker.pid).status() == psutil.STATUS_STOPPED)
    for again in (signal.SIGTERM, signal.SIGINT, signal.SIGCONT):
        worker.send_signal(again)
    status, said = ended(worker)
    assert status == -signal.SIGKILL
    assert "Signal again to exit immediately" in said


@pytest.mark.slow
def test_worker_exits_with_status_75_when_jobs_are_still_running_after_the_shutdown_grace_period(
    project: Project,
) -> None:
    worker = project.start("worker", "--grace", "100ms")
    project.run("enqueue", "slow", "60")
    project.wait_for("started")
    worker.send_signal(signal.SIGTERM)
    status, said = ended(worker)
    assert status == 75
    assert "unfinished jobs were requeued" in said


@pytest.mark.slow
def test_sigquit_dumps_stack_traces_and_exits(project: Project) -> None:
    # A shell script starts background processes with SIGQUIT ignored.
    before = signal.signal(signal.SIGQUIT, signal.SIG_IGN)
    worker = project.start("worker")
    signal.signal(signal.SIGQUIT, before)
    project.run("enqueue", "slow", "60")
    project.wait_for("started")
    worker.send_signal(signal.SIGQUIT)
    status, said = ended(worker)
    assert status == -signal.SIGQUIT
    assert "in slow" in said


@pytest.mark.slow
def test_sigtstp_pauses_worker_and_sigcont_resumes(project: Project) -> None:
    worker = project.start("worker", "--grace", "100ms")
    (project.folder / "hold").touch()
    job_id = project.run("enqueue", "slow", "1").stdout.strip()
    project.wait_for("started")
    for number in (signal.SIGUSR1, signal.SIGTTIN, signal.SIGTTOU, signal.SIGTSTP):
        worker.send_signal(number)
    read_until(worker, "paused: no new jobs")
    (project.folder / "hold").unlink()
    read_until(worker, "has stopped")  # The running job was allowed to finish, despite the short grace period.
    assert json.loads(project.run("jobs", "show", job_id, "--json").stdout)["job"]["state"] == "succeeded"
    assert json.loads(project.run("workers", "ls", "--json").stdout)["workers"] == []
    (project.folder / "started").unlink()
    worker.send_signal(signal.SIGCONT)
    project.run("enqueue", "slow", "60")
    project.wait_for("started")
    worker.send_signal(signal.SIGTSTP)
    read_until(worker, "paused: no new jobs")
    worker.send_signal(signal.SIGCONT)
    assert project.run("enqueue", "greet", "Ann", "--wait", "--timeout", "20s").stdout == "hello Ann\n"
    worker.send_signal(signal.SIGTERM)
    assert ended(worker)[0] == 75, "the job that started before the pause is requeued too"


@pytest.mark.slow
def test_drain_command_makes_worker_exit_with_0(project: Project) -> None:
    worker = project.start("worker", WORKER_ID="w-1")
    assert project.run("workers", "drain", "w-1").returncode == 0
    assert ended(worker)[0] == 0


@pytest.mark.slow
def test_enqueue_with_the_wait_flag_exits_with_status_1_when_the_job_fails(project: Project) -> None:
    project.start("worker")
    done = project.run("enqueue", "fail", "--wait", "--timeout", "20s")
    assert done.returncode == 1
    assert "ValueError: boom" in done.stderr
    assert "relet dead show" in done.stderr


@pytest.mark.slow
def test_run_command_with_the_once_flag_runs_the_ready_jobs_and_exits(project: Project) -> None:
    project.run("migrate")
    for n in range(3):
        project.run("enqueue", "greet", str(n))
    done = project.run("run", "--once", "--json")
    assert (done.returncode, json.loads(done.stdout)["failed"]) == (0, 0)
    counts = json.loads(project.run("status", "--json").stdout)["counts"]
    assert (counts["succeeded"], counts["ready"]) == (3, 0)
    project.run("enqueue", "fail")
    assert project.run("run", "--once").returncode == 1


@pytest.mark.slow
def test_burst_worker_prints_a_summary_and_exits_with_status_1_if_a_job_failed_permanently(project: Project) -> None:
    project.run("migrate")
    project.run("enqueue", "greet", "Ada")
    project.run("enqueue", "greet", "Bob", "--delay", "1h")
    done = project.run("worker", "--burst", "--json")
    summary = json.loads(done.stdout)
    assert (done.returncode, summary["complete"], summary["succeeded"], summary["scheduled"]) == (0, True, 1, 1)
    project.run("enqueue", "fail")
    done = project.run("worker", "--burst")
    assert done.returncode == 1
    assert "0 jobs succeeded, 1 failed permanently\njobs left: 1 due later\nnext due: " in done.stdout
    assert "jobs left: none\nnext due in any queue: " in project.run("worker", "--burst", "-q", "labels").stdout


@pytest.mark.slow
def test_burst_worker_exits_with_status_75_when_a_signal_interrupts_it(project: Project) -> None:
    project.run("migrate")
    project.run("enqueue", "slow", "60")
    worker = project.start("worker", "--burst", "--grace", "100ms", ready=False)  # A job can start before "is ready".
    read_until(worker, "slow started")
    worker.terminate()
    assert ended(worker)[0] == 75


def test_worker_refuses_to_start_when_the_heartbeat_interval_is_too_long_for_the_lease(project: Project) -> None:
    done = project.run("worker", RELET_HEARTBEAT="60s")
    assert done.returncode == 2
    assert "RELET_HEARTBEAT" in done.stderr
    assert "third of the lease" in done.stderr
    assert not (project.folder / "relet.db").exists()


@pytest.mark.slow
def test_commands_exit_with_status_5_when_the_database_is_unreachable(project: Project) -> None:
    url = "postgresql://ann:geheim@127.0.0.1:1/none"
    for argv in (("jobs", "ls"), ("enqueue", "greet", "x"), ("worker", "--patience", "0"), ("status",)):
        done = project.run(*argv, RELET_URL=url)
        assert done.returncode == 5, done
        assert "geheim" not in done.stderr
        assert "Traceback" not in done.stderr


@pytest.mark.slow
def test_every_worker_log_line_is_valid_json_when_the_log_format_is_json(project: Project) -> None:
    worker = project.start("worker", "--log-format", "json", "--quiet", "--worker", "w-1")
    worker.send_signal(signal.SIGTERM)
    status, said = ended(worker)
    assert status == 0
    lines = [json.loads(line) for line in said.splitlines()]
    assert {bool(line["event"]) for line in lines} == {True}
    assert {line["worker"] for line in lines} == {"w-1"}


@pytest.mark.slow
def test_top_command_responds_to_key_presses_and_restores_the_terminal_on_exit(project: Project) -> None:
    project.run("migrate")
    job_id = project.run("enqueue", "greet", "x").stdout.strip()
    master, slave = pty.openpty()
    env = {**project.env, "TERM": "xterm", "COLUMNS": "100"}
    top = warm.Popen([*RELET, "top"], cwd=project.folder, env=env, stdin=slave, stdout=slave, stderr=slave)
    os.close(slave)
    try:
        screen_until(master, "no worker is running")
        os.write(master, b"gj")
        assert job_id[:18] in screen_until(master, job_id)
        os.write(master, b"c")
        screen_until(master, "press y")
        os.write(master, b"y")
        screen_until(master, "cancelled")
        os.write(master, b"q")
        assert "\x1b[?1049l" in screen_until(master, "\x1b[?1049l")
        assert top.wait(TIMEOUT) == 0
    finally:
        top.kill()
        top.wait(TIMEOUT)
        os.close(master)


def screen_until(master: int, words: str) -> str:
    """Read the terminal's output until it contains `words`, and return the text."""
    said = ""
    end = time.monotonic() + TIMEOUT
    while words not in said:
        assert time.monotonic() < end, f"no {words!r} in {said[-2000:]!r}"
        if select.select([master], [], [], 0.1)[0]:
            said += os.read(master, 65536).decode(errors="replace")
    return said


@pytest.mark.slow
def test_top_command_prints_a_single_snapshot_when_the_output_is_not_a_terminal(project: Project) -> None:
    project.run("migrate")
    done = project.run("top")
    assert done.returncode == 0
    assert "0 ready" in done.stdout
    assert "\x1b" not in done.stdout


@pytest.mark.slow
def test_invalid_utf8_name_is_rejected_without_traceback(project: Project) -> None:
    raw = warm.run(
        [*RELET, "queues", "pause", b"a\xff"],
        cwd=project.folder,
        env=project.env,
        capture_output=True,
        timeout=TIMEOUT,
        check=False,
    )
    assert raw.returncode in (2, 5)
    assert b"Traceback" not in raw.stderr
    assert project.run("worker", "-A", "a\x1b[2J").returncode in (2, 3)


@pytest.mark.slow
def test_summary_of_a_burst_worker_covers_only_its_own_queues(project: Project, shop: SampleStore) -> None:
    for queue in ("mine", "paused", "other"):
        shop.add(task="tasks.greet", args='{"name":"Ada"}', queue=queue)
    for queue in ("paused", "empty"):
        shop.store.pause_queue(queue, "ann", "", None)
    done = project.run("worker", "--burst", "--json", "-q", "mine", "-q", "paused", "-q", "empty")
    summary = json.loads(done.stdout)
    assert (summary["succeeded"], summary["ready"], summary["paused_queues"]) == (1, 1, ["paused"])


@pytest.mark.slow
def test_run_once_leaves_the_jobs_of_other_queues(project: Project, shop: SampleStore) -> None:
    jobs = [shop.add(task="tasks.greet", args='{"name":"Ada"}', queue=queue)[0] for queue in ("mine", "other")]
    assert project.run("run", "--once", "-q", "mine").returncode == 0
    assert [shop.state(job_id) for job_id in jobs] == ["succeeded", "ready"]


@pytest.mark.slow
def test_worker_with_reload_runs_the_changed_code(project: Project) -> None:
    worker = project.start("worker", "--reload", "--concurrency", "2")
    try:
        (project.folder / "tasks.py").write_text(f"{TASKS}\n@app.task\ndef added() -> str: return 'new code'\n")
        assert "new code" in project.run("enqueue", "added", "--wait").stdout
    finally:
        worker.terminate()
    assert worker.wait(TIMEOUT) == 0
