"""A rehearsal: a job exhausts the memory of two containers, which are restarted like Compose's.

The workers and their memory are real. The test plays the kernel: it publishes what each container uses, and kills all its
processes together when that exceeds the limit.
"""

import os
import subprocess
import sys
from contextlib import ExitStack, closing, suppress

import psutil
import pytest

from relet import App
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]

LIMIT_BYTES = 400 << 20
NEIGHBOURS = 12

SHOP = f"""
import os, pathlib, time
from contextvars import ContextVar
from relet import App

app = App()
tenant = ContextVar("tenant", default="public")

@app.task
def export():
    rows = []
    stat = pathlib.Path(os.environ["CGROUP"], "memory.stat")
    while True:
        reading = stat.read_text()
        is_nearly_full = int(reading.split()[1]) > 0.92 * {LIMIT_BYTES}
        rows.append(b"x" * ((1 if is_nearly_full else 8) << 20))
        time.sleep(0.1 if is_nearly_full else 0)  # A busy machine must not decide the race.
        while stat.read_text() == reading:
            time.sleep(0.005)

@app.task
def report():
    while not os.path.exists("finish"):
        time.sleep(0.1)
    return tenant.get()
"""
ENTRY = """
import os, pathlib
from relet.runtime.platform import memory
from shop import app, tenant

memory.CGROUP_ROOT = pathlib.Path(os.environ["CGROUP"])

@app.around_run
def restore_tenant():
    tenant.set("acme")
    yield
"""


class Container:
    def __init__(self, cgroup, url, *, shows_limit):
        self.deaths = 0
        self._readings = 0
        self._cgroup = cgroup
        self._env = os.environ | {"RELET_URL": url, "RELET_LOCK_DIR": "locks", "CGROUP": str(cgroup)}
        cgroup.mkdir()
        (cgroup / "memory.max").write_text(str(LIMIT_BYTES) if shows_limit else "max")
        self._start()

    def _start(self):
        self._publish(1)
        command = [sys.executable, "-m", "relet", "worker", "-A", "entry"]
        self._worker = subprocess.Popen(command, cwd=self._cgroup.parent, env=self._env)

    def _processes(self):
        worker = psutil.Process(self._worker.pid)
        return [worker, *worker.children(recursive=True)]

    def _publish(self, used_bytes):
        self._readings += 1
        (self._cgroup / "next").write_text(f"anon {used_bytes}\nfile {LIMIT_BYTES}\npgfault {self._readings}\n")
        (self._cgroup / "next").replace(self._cgroup / "memory.stat")

    def enforce_limit(self):
        used_bytes = 0
        for process in self._processes():
            with suppress(psutil.Error):
                info = process.memory_info()
                used_bytes += info.rss - info.shared
        self._publish(used_bytes)
        if used_bytes > LIMIT_BYTES:
            self.deaths += 1
            self.restart()

    def restart(self):
        self.close()
        self._start()

    def close(self):
        for process in self._processes():
            with suppress(psutil.Error):
                process.kill()
        self._worker.wait()


class Deployment:
    """Containers that share their lock files."""

    def __init__(self, harness, stack, *, containers=2, shows_limit=True, import_bytes=0):
        self._folder = harness.folder
        (self._folder / "shop.py").write_text(f"{SHOP}\nMODULES = b'x' * {import_bytes}")
        (self._folder / "entry.py").write_text(ENTRY)
        app = stack.enter_context(closing(App(harness.url)))
        self.report = app.task(lambda: "", name="shop.report")
        self.export = app.task(lambda: None, name="shop.export")
        self.containers = [
            stack.enter_context(closing(Container(self._folder / f"cgroup{n}", harness.url, shows_limit=shows_limit)))
            for n in range(containers)
        ]

    @property
    def deaths(self):
        return sum(container.deaths for container in self.containers)

    def run_until(self, condition):
        def step():
            for container in self.containers:
                container.enforce_limit()
            return condition()

        until(step, 150, pause=0.01)

    def start_reports(self, count):
        jobs = [self.report.enqueue() for _ in range(count)]
        self.run_until(lambda: all(job.state == "running" for job in jobs))
        return jobs

    def finish_reports(self, jobs):
        """Let the jobs end, and check that each had its hook, and was charged no crash."""
        (self._folder / "finish").touch()
        self.run_until(lambda: all(job.state.ended for job in jobs))
        assert {job.result() for job in jobs} == {"acme"}
        assert not any(job.info().crashes for job in jobs)


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def test_job_that_exhausts_memory_kills_two_containers_and_harms_no_neighbour(harness, stack):
    deployment = Deployment(harness, stack)
    neighbours = deployment.start_reports(NEIGHBOURS)
    export = deployment.export.enqueue()
    deployment.run_until(lambda: len(harness.history(export)) > 2)
    deployment.finish_reports(neighbours)
    deployment.run_until(lambda: export.state == "dead")

    assert deployment.deaths == 2
    assert harness.history(export)[-3:] == ["crash"] * 3
    assert "out of memory" in harness.row(export).error
    assert {"lost"} <= {end for job in neighbours for end in harness.history(job)} <= {"lost", "snooze", "success"}


def test_control_without_a_readable_limit_loses_a_third_container(sqlite_harness, stack):
    deployment = Deployment(sqlite_harness, stack, shows_limit=False)
    export = deployment.export.enqueue()
    deployment.run_until(lambda: deployment.deaths == 3 or export.info().crashes)
    assert deployment.deaths == 3


def test_harmless_suspects_of_a_large_application_take_turns(sqlite_harness, stack):
    deployment = Deployment(sqlite_harness, stack, containers=1, import_bytes=50 << 20)
    jobs = deployment.start_reports(6)
    for claims in (2, 3):
        deployment.containers[0].restart()
        deployment.run_until(lambda claims=claims: all(job.info().claims >= claims for job in jobs))
    deployment.finish_reports(jobs)

    assert deployment.deaths == 0
    assert {end for job in jobs for end in sqlite_harness.history(job)} - {"success"} == {"lost", "snooze"}


@pytest.mark.parametrize(("full_of", "folder"), [("bytes", "locks"), ("files", "locks"), ("files", "new")])
def test_worker_runs_although_its_lock_directory_is_full(small_disk, sqlite_harness, full_of, folder):
    (small_disk / "locks").mkdir()
    subprocess.run(["mount", "-o", "remount,nr_inodes=20", small_disk], check=True)
    with suppress(OSError):
        for number in range(20):
            (small_disk / str(number)).write_bytes(bytes(30 << 20 if full_of == "bytes" else 0))
    sqlite_harness.worker(lock_dir=str(small_disk / folder))
    until(lambda: sqlite_harness.events_named("session.opened"))
    assert len(sqlite_harness.events_named("worker.no_lock_file")) == (full_of == "files")
    assert len([*small_disk.glob("*/*.lock")]) == (full_of == "bytes")
