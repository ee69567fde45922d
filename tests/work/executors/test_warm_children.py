"""An idle worker keeps a child ready, replaces it after `jobs_per_child`, and forks it with `fork_children`."""

import sys
from pathlib import Path
from textwrap import dedent

import pytest

from tests.support.waiting import until
from tests.work.executors.test_fork_servers import run_python

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="the tests read /proc")]

TASKS = """
import os, signal, time
from pathlib import Path
from relet import App

def record(name):
    with open(name, "a") as file:
        print(os.getpid(), file=file)

def pids(name):
    return [int(pid) for pid in Path(name).read_text().split()] if Path(name).exists() else []

def until(condition):
    while not condition():
        time.sleep(0.01)

def alive(pid):
    return Path(f"/proc/{pid}").exists()

record("imports")
until(lambda: not Path("hang").exists())
assert not Path("broken").exists(), "the import is broken"
app = App("sqlite:///jobs.db")

@app.around_worker
def hook():
    record("hooks")
    yield

@app.task(executor="process", retry=1)
def evaluate(code: str):
    return eval(code)

def call(code="os.getpid()", **options):
    try:
        return evaluate.options(**options).enqueue(code).result("90s")
    except Exception as error:
        return str(error)

def in_two_children(code):
    meet = "record('met') or until(lambda: len(pids('met')) == 2) or "
    jobs = [evaluate.enqueue(meet + code) for _ in range(2)]
    return [job.result("90s") for job in jobs]
"""


def run(folder: Path, code: str, at_import: str = "", status: int = 0) -> str:
    """Run a program that uses the tasks, and return its log."""
    (folder / "shop.py").write_text(TASKS + dedent(at_import))
    (folder / "relet.toml").write_text('lock_dir = "locks"')
    done = run_python(folder, "import logging; logging.basicConfig()\nfrom shop import *\n" + dedent(code))
    assert done.returncode == status, done.stderr
    assert "internal error" not in done.stderr
    return done.stderr


def test_one_child_outlives_the_idle_time(tmp_path: Path) -> None:
    code = """
        from relet.work.executors import process_pool
        process_pool.IDLE_US = 0
        with app.worker():
            children = in_two_children("os.getpid()")
            until(lambda: not all(map(alive, children)))
            assert call() in children
    """
    run(tmp_path, code)


@pytest.mark.parametrize("forks", [False, True])
def test_last_child_is_replaced_before_the_next_job(tmp_path: Path, forks: bool) -> None:
    code = f"""
        def assert_next_job_is_warm(hooks):
            until(lambda: len(pids("hooks")) == hooks)
            assert call() == pids("hooks")[hooks - 1]

        with app.worker(jobs_per_child=3, fork_children={forks}):
            assert call() == call() == call()
            assert_next_job_is_warm(3)
            assert "exit status 7" in call("os._exit(7)")
            assert_next_job_is_warm(4)
            call("time.sleep(100)", timeout="100ms")
            assert_next_job_is_warm(5)
        assert len(pids("imports")) == {2 if forks else 5}
    """
    run(tmp_path, code)


def test_failed_import_is_repeated_only_for_a_job(tmp_path: Path) -> None:
    code = """
        import psutil
        with app.worker(jobs_per_child=1):
            call("record('broken')")
            until(lambda: len(pids("imports")) == 3 and not psutil.Process().children())
            assert "the import is broken" in call()
            until(lambda: not psutil.Process().children())
            assert len(pids("imports")) == 4
    """
    run(tmp_path, code)


def test_forked_children_share_neither_connections_nor_random_numbers(tmp_path: Path) -> None:
    at_import = """
        import random, socket, django, numpy, sqlalchemy
        from django.conf import settings
        from django.db import connection

        settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "django.db"}})
        django.setup()
        engine = sqlalchemy.create_engine("sqlite:///alchemy.db")
        generators = random, random.Random(), numpy.random, numpy.random.default_rng()
        statsd = socket.socket(type=socket.SOCK_DGRAM)
        app.open()
        numpy.ones((500, 500)) @ numpy.ones((500, 500))  # OpenBLAS's threads end before a fork.

        def draw():
            with engine.connect() as other, connection.cursor() as cursor:
                other.exec_driver_sql("select 1")
                cursor.execute("select 1")
            return [generator.random() for generator in generators]

        draw()
    """
    code = """
        with app.worker(fork_children=True):
            first, second = in_two_children("draw()")
        assert len({*first, *second}) == 8
        assert len(pids("imports")) == 2
    """
    run(tmp_path, code, at_import)


@pytest.mark.parametrize(
    ("at_import", "reason"),
    [
        ("import socket; pair = socket.socketpair()", "leaves a connection"),
        ("import threading; threading.Thread(target=signal.pause, daemon=True).start()", "starts the thread"),
        (
            "import ctypes; c = ctypes.CDLL(None); c.pthread_create(ctypes.byref(ctypes.c_ulong()), None, c.pause, None)",
            "starts threads in native code",
        ),
    ],
)
def test_application_that_is_unsafe_to_fork_is_imported_by_each_child(
    tmp_path: Path, at_import: str, reason: str
) -> None:
    log = run(tmp_path, "with app.worker(fork_children=True): assert call() in pids('imports')", at_import)

    assert log.count(f"because that import {reason}") == 1


def test_job_that_waits_for_the_fork_server_can_be_cancelled(tmp_path: Path) -> None:
    code = """
        record("hang")
        with app.worker(fork_children=True):
            job = evaluate.enqueue("1")
            until(lambda: len(pids("imports")) == 2)
            job.cancel()
            until(lambda: job.state.ended)
        assert not alive(pids("imports")[1])
    """
    run(tmp_path, code)


def test_killed_fork_server_is_replaced_and_a_killed_worker_leaves_no_process(tmp_path: Path) -> None:
    code = """
        with app.worker(fork_children=True):
            call()
            os.kill(pids("imports")[1], signal.SIGKILL)
            until(lambda: len(pids("hooks")) == 3)
            assert call() == pids("hooks")[2] != pids("imports")[2]
            os.kill(os.getpid(), signal.SIGKILL)
    """
    run(tmp_path, code, status=-9)

    pids = (tmp_path / "imports").read_text().split() + (tmp_path / "hooks").read_text().split()
    until(lambda: not any(Path("/proc", pid).exists() for pid in pids))


def test_hook_of_a_module_that_a_child_imports_later_wraps_its_next_jobs(tmp_path: Path) -> None:
    (tmp_path / "late.py").write_text("from shop import *\n@app.around_run\ndef late(): record('late'); yield")
    code = """
        with app.worker():
            call()
            call("__import__('late').__name__")
            assert [call()] == pids("late")
    """
    run(tmp_path, code)


@pytest.mark.parametrize("forks", [False, True])
def test_child_exports_its_buffered_spans_when_the_worker_stops(tmp_path: Path, forks: bool) -> None:
    at_import = """
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter

        class Exporter(SpanExporter):
            def export(self, spans):
                record("exports")

        provider = TracerProvider()
        provider.add_span_processor(BatchSpanProcessor(Exporter(), schedule_delay_millis=600_000))
        app._hooks.workers.clear()
    """
    code = f"""
        from relet.work import worker
        worker.FLUSH_US *= 30
        with app.worker(fork_children={forks}):
            child = call("provider.get_tracer('shop').start_span('work').end() or os.getpid()")
        assert pids("exports") == [child]
        assert (child not in pids("imports")) is {forks}
    """
    run(tmp_path, code, at_import)
