"""Test a worker whose threads really run at once. These tests need free-threaded Python (`make test-release`)."""

import asyncio
import os
import subprocess
import sys
import threading
from collections import Counter

import pytest

from relet import App
from tests.support.programs import IS_FREE_THREADED
from tests.support.waiting import WAIT_SECONDS

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not IS_FREE_THREADED, reason="needs free-threaded Python"),
]

PROGRAM = """
import sys
from relet import App

app = App(sys.argv[1])

@app.task(name="has_gil")
def has_gil() -> bool:
    return sys._is_gil_enabled()

with app.worker():
    print(has_gil.enqueue().result())
"""


def test_worker_on_postgres_leaves_gil_off(migrated_pg_url: str) -> None:
    env = {name: value for name, value in os.environ.items() if name != "PYTHON_GIL"}
    command = [sys.executable, "-c", PROGRAM, migrated_pg_url]
    assert subprocess.check_output(command, env=env, text=True, timeout=WAIT_SECONDS) == "False\n"


def test_status_can_be_read_while_jobs_start_and_end(migrated_pg_url: str) -> None:
    long_jobs, short_jobs = 1000, 5000
    ran: list[int] = []
    all_ran = threading.Event()
    app = App(migrated_pg_url)

    @app.task(name="long")
    async def long() -> None:
        await asyncio.Event().wait()

    @app.task(name="short")
    def short(number: int) -> None:
        ran.append(number)
        if len(ran) >= short_jobs:
            all_ran.set()

    with app:
        app.enqueue_many(long.call() for _ in range(long_jobs))
        app.enqueue_many(short.call(number) for number in range(short_jobs))
        worker = app.worker(slots=long_jobs + 100)
        worker.start()
        try:
            while not all_ran.is_set():
                assert worker.status().is_running
        finally:
            worker.stop()
            assert worker.wait(WAIT_SECONDS)
    assert Counter(ran) == Counter(range(short_jobs))
