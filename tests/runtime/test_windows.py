"""Development on Windows, tested with Windows' own Python under Wine.

Wine turns SIGINT into Ctrl-C. The project is on drive C:, where Linux's /proc and /tmp cannot be seen.
"""

import re
import shutil
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import httpx2
import pytest

from tests.support.waiting import until
from tests.support.wine import TIMEOUT_S, Program, Windows, running_windows

pytestmark = pytest.mark.system

PROJECT = Path(__file__).with_name("windows_project")


@pytest.fixture(scope="module")
def windows() -> Iterator[Windows]:
    with running_windows() as running:
        yield running


class Project:
    """A copy of the test project on drive C:."""

    def __init__(self, windows: Windows) -> None:
        self._windows = windows
        self.folder = Path(tempfile.mkdtemp(prefix="Zoë's project ", dir=windows.drive_c))
        self.url = rf"sqlite:///C:\{self.folder.name}\jobs.db"
        shutil.copytree(PROJECT, self.folder, dirs_exist_ok=True)

    def python(self, *arguments: str) -> Program:
        variables = {"RELET_URL": self.url, "RELET_APP": "shop:app"} if self.url else {}
        return self._windows.start(self.folder, *arguments, **variables)

    def relet(self, *arguments: str) -> Program:
        return self.python("-m", "relet", *arguments)

    def wait_for_runs(self, name: str, count: int) -> None:
        """Wait until the task `wait_for_file` has started this often."""
        runs = self.folder / f"{name}.runs"
        until(lambda: runs.exists() and len(runs.read_text().split()) == count, TIMEOUT_S)


@pytest.fixture
def project(windows: Windows) -> Iterator[Project]:
    yield Project(windows)
    windows.kill_programs()


@pytest.fixture(params=["sqlite", "postgres"])
def project_on_each_store(request: pytest.FixtureRequest, project: Project) -> Project:
    if request.param == "postgres":
        project.url = request.getfixturevalue("pg_url")
        project.relet("migrate").finish()
    return project


def test_core_features_work_on_windows_and_unsupported_features_are_refused(project_on_each_store: Project):
    assert "All steps passed." in project_on_each_store.python("walkthrough.py").finish()


def test_job_of_a_killed_worker_is_finished_by_another_worker(project_on_each_store: Project):
    """The second worker finishes the job although it gets Ctrl-C."""
    project = project_on_each_store
    caller = project.relet("enqueue", "wait_for_file", "name=go", "--wait")
    first = project.relet("worker", "--lease", "1h")  # Only the file lock can reveal its death in time.
    project.wait_for_runs("go", 1)
    second = project.relet("worker")
    second.wait_for_output("Ctrl-C")

    first.process.kill()
    project.wait_for_runs("go", 2)
    second.process.send_signal(signal.SIGINT)
    second.wait_for_output("draining")
    (project.folder / "go").touch()

    assert "Traceback" not in second.finish()
    assert "done" in caller.finish()


def test_second_ctrl_c_requeues_running_job(project: Project):
    project.relet("enqueue", "wait_for_file", "name=never").finish()
    worker = project.relet("worker")
    project.wait_for_runs("never", 1)

    worker.process.send_signal(signal.SIGINT)
    worker.wait_for_output("draining")
    worker.process.send_signal(signal.SIGINT)

    assert "unfinished jobs were requeued" in worker.finish(130)


def test_worker_lock_file_stays_locked_until_its_process_is_killed(project: Project):
    locks = "from relet.work.system.liveness_locks import LivenessLocks; locks = LivenessLocks('locks', 'boot'); "
    count_free = locks + "print('free:', len(locks.free()))"
    holder = project.python("-uc", locks + "locks.hold(bytes(16)); print('held'); import time; time.sleep(600)")
    holder.wait_for_output("held")
    assert "free: 0" in project.python("-c", count_free).finish()

    holder.process.kill()
    holder.process.wait()
    assert "free: 1" in project.python("-c", count_free).finish()

    project.python("-c", locks + "locks.forget(bytes(16)); locks.hold(b'1' * 16); locks.close()").finish()
    assert list((project.folder / "locks").iterdir()) == []


def test_locked_file_is_reported_as_locked_after_an_unrelated_error(project: Project):
    """Two processes that create the same SQLite file meet in this lock."""
    (project.folder / "lock_twice.py").write_text(
        "import contextlib, os, pathlib\n"
        "from relet.runtime.platform.locks import open_creation_lock, try_lock\n"
        "first, second = (open_creation_lock(pathlib.Path('jobs.db')) for _ in range(2))\n"
        "with contextlib.suppress(FileNotFoundError):\n"
        "    os.open('missing', os.O_RDONLY)\n"
        "print('locked:', try_lock(first), try_lock(second))\n"
    )

    assert "locked: True False" in project.python("lock_twice.py").finish()


def test_dashboard_serves_pages_on_windows_and_stops_at_ctrl_c(project: Project):
    server = project.relet("web", "--port", "0", "--auth", "off")
    server.wait_for_output("/admin/workers")
    (port,) = re.findall(r"127.0.0.1:(\d+)/admin/workers", server.output)

    with httpx2.Client(base_url=f"http://127.0.0.1:{port}", follow_redirects=True, trust_env=False) as client:
        page = client.get("/admin/workers", timeout=TIMEOUT_S).raise_for_status()
        script = client.get(re.findall(r'src="([^"]+\.js[^"]*)"', page.text)[0]).raise_for_status()
    assert "javascript" in script.headers["content-type"]
    assert "Cannot listen" in project.relet("web", "--port", port).finish(5)

    server.process.send_signal(signal.SIGINT)
    assert "Traceback" not in server.finish()


def test_django_project_enqueues_in_its_transaction_and_runs_the_job(project: Project):
    project.url = ""
    project.python("manage.py", "migrate").finish()
    project.python("manage.py", "shell", "-c", "from orders.tasks import place_orders; place_orders()").finish()

    worker = project.python("manage.py", "relet", "worker")
    until((project.folder / "committed.confirmed").exists, TIMEOUT_S)
    worker.process.send_signal(signal.SIGINT)

    worker.finish()
    assert not (project.folder / "rolled-back.confirmed").exists()


def test_pytest_fixture_runs_jobs(project: Project):
    (project.folder / "test_shop.py").write_text(
        "from shop import app, greet\n"
        "def test_greet(relet_test):\n"
        "    harness = relet_test(app)\n"
        "    greet.enqueue('Ada')\n"
        "    assert harness.run_until_idle() == 1\n"
    )

    assert "1 passed" in project.python("-m", "pytest", "-p", "relet.contrib.pytest_plugin").finish()
