"""Test Relet in processes that gevent has monkey-patched."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.contrib.programs import TIMEOUT_S, Folder

TASKS = """
from gevent import monkey
monkey.patch_all()
import asyncio, time
from relet import App

app = App("sqlite:///jobs.db")

@app.task
def plain():
    time.sleep(0.001)

@app.task
async def awaiting():
    await asyncio.sleep(0.001)

@app.task
async def blocking():
    time.sleep(600)
"""

BLOCKED_LOOP = """
from tasks import app, awaiting, blocking, plain
from relet.work import loop_watch
import logging
logging.basicConfig()
loop_watch.BLOCKED_US = 100_000
blocking.enqueue()
waiting = awaiting.enqueue()
worker = app.worker(slots=2)
worker.start()
plain.enqueue().result("45s")
print("the waiting job is", waiting.state)
worker.stop()
worker.wait()
"""

CONTENDING_GREENLETS = """
from tasks import app, plain
import gevent

def hold_lock():
    with app.transaction():
        plain.enqueue()
        waiter = gevent.spawn(plain.enqueue)
        # If the waiter blocked the process for SQLite's 100 ms in each round, it would reach its timeout of 30 s.
        for _ in range(1000):
            gevent.sleep(0.0005)
    return waiter

hold_lock().get()
print(len(list(app.jobs.list())))
"""

DJANGO_WORKER = """
from tasks import awaiting
import django, django.conf
django.conf.settings.configure(INSTALLED_APPS=["relet.contrib.django"], RELET={"url": "sqlite:///jobs.db"})
django.setup()
from relet.contrib.django import app
app.task(awaiting.fn)
app.worker()
"""


def python(folder: Path, *args: str, status: int = 0) -> str:
    """Run a fresh interpreter. A warm one would have imported Relet before gevent patches it."""
    (folder / "tasks.py").write_text(TASKS)
    options = {"cwd": folder, "env": Folder(folder).variables, "capture_output": True, "text": True}
    result = subprocess.run([sys.executable, *args], timeout=TIMEOUT_S, check=False, **options)
    assert result.returncode == status, result.stderr
    return result.stdout + result.stderr


def test_worker_refuses_to_start_if_the_tasks_module_applies_gevent_monkey_patching(tmp_path: Path) -> None:
    output = python(tmp_path, "-m", "relet", "worker", "-A", "tasks", status=2)
    assert "python -m gevent.monkey --module relet worker" in output


@pytest.mark.slow
def test_worker_started_through_gevent_monkey_runs_sync_and_async_tasks(tmp_path: Path) -> None:
    python(tmp_path, "-c", "from tasks import *; awaiting.enqueue(); plain.enqueue()")
    output = python(tmp_path, "-m", "gevent.monkey", "--module", "relet", "worker", "-A", "tasks", "--burst")
    assert "tasks.plain succeeded" in output
    assert "tasks.awaiting succeeded" in output


@pytest.mark.slow
def test_blocked_event_loop_under_gevent_names_its_job_and_frees_the_other_slots(tmp_path: Path) -> None:
    output = python(tmp_path, "-c", BLOCKED_LOOP)
    assert "of tasks.blocking has blocked the event loop" in output
    assert "the waiting job is ready" in output


@pytest.mark.slow
def test_django_worker_under_gevent_refuses_async_tasks(tmp_path: Path) -> None:
    assert "Run the worker without gevent" in python(tmp_path, "-c", DJANGO_WORKER, status=1)


@pytest.mark.slow
def test_greenlet_waiting_for_the_sqlite_lock_does_not_block_the_greenlet_that_holds_it(tmp_path: Path) -> None:
    assert python(tmp_path, "-c", CONTENDING_GREENLETS).startswith("2\n")
