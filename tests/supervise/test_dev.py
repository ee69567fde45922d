"""`relet up --dev` detects changed files and starts new processes, while running jobs finish in the old ones."""

from pathlib import Path

import pytest

from relet import App
from relet.cli.processes.up_dev import DevEnvironment, scan_mtimes
from relet.errors import UsageError
from tests.support.up import Up
from tests.support.waiting import until

TASKS = """\
import os, time
from relet import App
app = App("sqlite:///jobs.db")

@app.mock(lambda: "mocked")
def call() -> str:
    return "called"

@app.task
def describe(wait: bool) -> str:
    open("began", "w").close()
    while wait and not os.path.exists("finish"):
        time.sleep(0.01)
    return f"first {os.environ['CITY']} {call()}"
"""


@pytest.mark.slow
def test_code_change_starts_new_worker_while_old_one_finishes_jobs(tmp_path: Path) -> None:
    (tmp_path / ".env.local").write_text("CITY=Ulm\n")
    with (
        Up(tmp_path, {"primary": {}}, "--dev", tasks=f"{TASKS}def (") as up,
        App(f"sqlite:///{tmp_path}/jobs.db") as app,
    ):
        up.until("primary", "errored")
        (tmp_path / "tasks.py").write_text(TASKS)
        old = up.until("primary", "online").pid
        job = app.enqueue_by_name("tasks.describe", {"wait": True})
        until((tmp_path / "began").exists)
        (tmp_path / ".env.local").write_text("CITY=Bonn\nRELET_MOCK=0\n")
        (tmp_path / "tasks.py").write_text(TASKS.replace("first", "second"))
        until(lambda: up.until("primary", "online").pid != old)
        # The old worker claims jobs until the new one is ready, and for a moment after that.
        until(lambda: any(worker.pid == old and worker.state == "draining" for worker in app.workers.list()))
        assert app.enqueue_by_name("tasks.describe", {"wait": False}).result("45s") == "second Bonn called"
        (tmp_path / "finish").touch()
        assert job.result("45s") == "first Ulm mocked"


def test_supervisor_exits_with_an_error_when_mocking_is_enabled_outside_dev_mode(tmp_path: Path) -> None:
    with Up(tmp_path, {"primary": {}}, tasks=TASKS, RELET_MOCK="1") as up:
        assert up.popen.wait(20) == 78
        assert "relet up --dev" in up.said


def test_real_environment_overrides_dotenv_files(tmp_path: Path) -> None:
    """Among the files, `.env.local` overrides `.env`."""
    environ = {"CITY": "Rome", "PATH": "/bin"}
    files = DevEnvironment(tmp_path, environ, colour=False)
    (tmp_path / ".env").write_text("CITY=Ulm\nRIVER=Danube\nLAKE=none\n")
    (tmp_path / ".env.local").write_text("RIVER=Rhine\n")
    files.read()
    assert environ == {"CITY": "Rome", "PATH": "/bin", "RELET_MOCK": "1", "RIVER": "Rhine", "LAKE": "none"}
    (tmp_path / ".env").unlink()
    files.read()
    assert environ == {"CITY": "Rome", "PATH": "/bin", "RELET_MOCK": "1", "RIVER": "Rhine"}
    (tmp_path / ".env.local").write_text("RIVER Rhine\n")
    with pytest.raises(UsageError, match=r"line 1 of .*\.env\.local"):
        files.read()


def test_file_watcher_scans_source_and_settings_files_but_not_installed_packages(tmp_path: Path) -> None:
    for name in (
        "a.py",
        "shop/b.py",
        "relet.toml",
        ".env",
        "data.db",
        ".venv/c.py",
        "venv/d.py",
        "shop/__pycache__/e.py",
    ):
        (tmp_path / name).parent.mkdir(exist_ok=True, parents=True)
        (tmp_path / name).touch()
    seen = scan_mtimes(tmp_path, [".env"])
    assert {str(path.relative_to(tmp_path)) for path in seen} == {"a.py", "shop/b.py", "relet.toml", ".env"}
