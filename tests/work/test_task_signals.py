"""Test how signals reach the processes that tasks start, and that they spare a worker's own processes."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import AbstractContextManager
from pathlib import Path

import psutil
import pytest

from relet import Job, Task
from relet.errors import JobFailed
from tests.contrib.programs import Folder
from tests.support.apps import configure
from tests.support.sqlite import put_database
from tests.support.up import Up, alive, python
from tests.support.waiting import WAIT_SECONDS, until
from tests.work import signal_tasks as tasks

pytestmark = pytest.mark.slow

ROOT = str(Path(__file__).parents[2])
WORKER = ("-m", "relet", "worker", "-A", tasks.__name__)
EMBEDDED = f"""
import signal, threading
from {tasks.__name__} import app, raise_sigterm, status_of_fork

stop = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
with app.worker():
    print("the host's own fork exits with", status_of_fork(raise_sigterm), flush=True)
    while not stop.wait(0.1):
        pass
"""
SLOW_SECOND_FORK = f"""
import os, signal, threading
from pathlib import Path
from tests.support.waiting import until

def linger():
    if by_task[-1] and sum(by_task) == 2:
        until(Path("go").exists)
        if signal.sigpending():
            Path("signalled").touch()

by_task = []
os.register_at_fork(
    before=lambda: by_task.append(threading.current_thread() is not threading.main_thread()), after_in_child=linger
)
{EMBEDDED}"""
"""An embedded worker in which a task's second fork still has the host's signal handler when the stop begins."""
CELERY_APP = f"""
from relet.contrib.celery import Celery
from {tasks.__name__} import signals

app = Celery("shop", broker="memory://", backend="relet")
app.conf.worker_pool = "POOL"

@app.task
def report():
    print("signals:", signals())
"""
AS_IN_A_SCRIPT = [-signal.SIGTERM, "trapped"]
EXECUTORS = (tasks.in_thread, tasks.on_loop, tasks.in_child, tasks.in_forked_child)


class Service(Folder):
    """A folder in which workers run the tasks of `signal_tasks`."""

    def __init__(self, path: Path, url: str) -> None:
        super().__init__(path, RELET_URL=url, PYTHONPATH=ROOT)
        configure(tasks.app, url=url, cwd=path)

    def worker(self, *flags: str, **variables: str) -> AbstractContextManager[subprocess.Popen[bytes]]:
        self.variables |= variables
        return self.running(*WORKER, *flags)

    def wait_for(self, file: str) -> None:
        until((self.path / file).exists)


@pytest.fixture
def service(tmp_path: Path) -> Iterator[Service]:
    put_database(tmp_path / "jobs.db")
    yield Service(tmp_path, f"sqlite:///{tmp_path}/jobs.db")
    tasks.app.close()


@pytest.fixture
def any_service(tmp_path: Path, shared_url: str) -> Iterator[Service]:
    yield Service(tmp_path, shared_url)
    tasks.app.close()


def results(*of: Task) -> list[object]:
    jobs = [task.enqueue() for task in of]
    return [job.result(WAIT_SECONDS) for job in jobs]


@pytest.mark.parametrize("fork_children", ["false", "true"])
def test_processes_of_a_task_get_default_signals_in_each_executor(service: Service, fork_children: str) -> None:
    with service.worker(RELET_FORK_CHILDREN=fork_children):
        assert results(*EXECUTORS, tasks.in_own_thread) == [AS_IN_A_SCRIPT] * 5


@pytest.mark.parametrize("pool", ["prefork", "threads"])
def test_processes_of_a_celery_task_get_default_signals(service: Service, pool: str) -> None:
    (service.path / "shop.py").write_text(CELERY_APP.replace("POOL", pool))
    service.python("-c", "import shop; shop.report.delay()")
    assert f"signals: {AS_IN_A_SCRIPT}" in service.python(*WORKER[:-1], "shop", "--burst")


def test_forks_get_default_sigterm_under_app_run(service: Service) -> None:
    with service.running("-c", f"from {tasks.__name__} import app; app.run()"):
        assert results(tasks.in_thread, tasks.in_own_thread) == [AS_IN_A_SCRIPT] * 2


def test_embedded_worker_keeps_the_hosts_handler_only_from_the_forks_of_tasks(service: Service) -> None:
    with service.running("-c", EMBEDDED):
        assert results(*EXECUTORS) == [AS_IN_A_SCRIPT] * 4
    assert "the host's own fork exits with 0" in (service.path / "0.log").read_text()


def test_handler_that_a_fork_installs_is_inherited_by_its_own_forks(service: Service) -> None:
    with service.worker():
        assert results(tasks.with_handler_in_fork) == [7]


def assert_sigusr1_is_survived(service: Service, pid: int) -> None:
    """Signal a service again and again while its helper processes start, and then once more."""
    main = psutil.Process(pid)
    assert results(tasks.in_thread) == [AS_IN_A_SCRIPT]
    signalled: set[int] = set()

    def signal_all() -> bool:
        has_started = all((service.path / name).exists() for name in ("child", "forked child"))
        for process in [main, *main.children(recursive=True)]:
            os.kill(process.pid, signal.SIGUSR1)
            signalled.add(process.pid)
        return has_started

    jobs = [tasks.hold_in_child.enqueue(), tasks.hold_in_forked_child.enqueue()]
    until(signal_all)
    assert results(tasks.in_thread) == [AS_IN_A_SCRIPT]
    assert alive(signalled) == signalled
    (service.path / "go").touch()
    assert [job.result(WAIT_SECONDS) for job in jobs] == [None, None]


@pytest.mark.parametrize("flags", [(), ("--reload",)], ids=["plain", "reload"])
def test_sigusr1_kills_no_process_of_a_worker(service: Service, flags: tuple[str, ...]) -> None:
    with service.worker(*flags, RELET_HOLD_LEASE="15m") as worker:
        assert_sigusr1_is_survived(service, worker.pid)


def test_sigusr1_kills_no_process_of_a_supervisor(service: Service) -> None:
    with Up(service.path, {"worker": {}}, RELET_APP=tasks.__name__, RELET_URL=tasks.app.url, PYTHONPATH=ROOT) as up:
        assert_sigusr1_is_survived(service, up.popen.pid)


@pytest.mark.parametrize(
    "program",
    [EMBEDDED, f"from {tasks.__name__} import app; app.run()", SLOW_SECOND_FORK],
    ids=["embedded", "app.run", "a fork is still starting"],
)
def test_supervisor_lets_the_forks_of_an_embedded_workers_job_finish(service: Service, program: str) -> None:
    job = tasks.hold_in_executor.enqueue()
    code = f"import logging; logging.basicConfig(level='INFO')\n{program}"
    with Up(service.path, {"shop": {"command": python(code)}}, RELET_URL=tasks.app.url, PYTHONPATH=ROOT) as up:
        service.wait_for("pool")
        up.signal(signal.SIGTERM)
        until(lambda: "claiming no new jobs" in up.said)
        (service.path / "go").touch()
        up.popen.wait(WAIT_SECONDS)
    assert [attempt.outcome for attempt in job.attempts] == ["success"]
    assert not (service.path / "signalled").exists()
    assert not list(service.path.rglob("*.workers"))


def assert_runs_again(service: Service, job: Job[None]) -> None:
    """Check that the job, which has only one attempt, is back in its queue and can still succeed."""
    assert job.state == "ready"
    (service.path / "go").touch()
    with service.worker():
        assert job.result(WAIT_SECONDS) is None


def test_job_that_waits_for_a_pool_that_the_stop_signal_has_ended_is_requeued(any_service: Service) -> None:
    job = tasks.hold_in_pool.enqueue()
    with any_service.worker("--grace", "10m") as worker:
        any_service.wait_for("pool")
        pool = [process.pid for process in psutil.Process(worker.pid).children()]
        os.killpg(worker.pid, signal.SIGTERM)
        until(lambda: not alive(pool) and "draining" in (any_service.path / "0.log").read_text())
        worker.terminate()  # This ends the grace.
        worker.wait(WAIT_SECONDS)
    assert_runs_again(any_service, job)


def test_job_whose_executor_the_stop_signal_has_broken_is_requeued(any_service: Service) -> None:
    job = tasks.hold_in_executor.enqueue()
    with any_service.worker("--grace", "10m") as worker:
        any_service.wait_for("pool")
        os.killpg(worker.pid, signal.SIGTERM)
        worker.wait(WAIT_SECONDS)
    assert_runs_again(any_service, job)


def test_job_whose_executor_breaks_without_a_stop_fails(service: Service) -> None:
    job = tasks.hold_in_executor.enqueue()
    with service.worker() as worker:
        service.wait_for("pool")
        psutil.Process(worker.pid).children()[0].terminate()
        with pytest.raises(JobFailed, match="BrokenProcessPool"):
            job.result(WAIT_SECONDS)
