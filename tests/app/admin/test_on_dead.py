"""Test `app.on_dead`, which registers a function to call when a job becomes a dead letter."""

from __future__ import annotations

import asyncio
import logging
import subprocess
import sys
from queue import SimpleQueue
from threading import get_ident

import pytest

from relet import App, Reject, Task
from relet.errors import DefinitionError
from relet.records import DeadJob
from relet.testing import relet_test
from tests.support.waiting import until


@pytest.fixture
def charge(app: App) -> Task[[int], str]:
    @app.task(name="charge")
    async def charge(order_id: int) -> str:
        if order_id < 0:
            raise Reject(f"there is no order {order_id}")
        return "charged"

    return charge


def test_dead_letter_hook_is_called_in_a_separate_thread_with_the_dead_job(app: App, charge: Task[[int], str]) -> None:
    heard: SimpleQueue[tuple[DeadJob, int, object]] = SimpleQueue()

    @app.on_dead(charge)
    def alert(dead: DeadJob) -> None:
        heard.put((dead, get_ident(), app.job(dead.id).state))

    @app.on_dead("another")
    def silent(dead: DeadJob) -> None:
        raise AssertionError(f"it is for another task, not {dead.task}")

    with app.worker(poll="50ms"):
        ids = {charge.enqueue(-n).id for n in (1, 2, 3)}
        charge.enqueue(4)
        letters = [heard.get(timeout=30) for _ in ids]
    assert {dead.id for dead, _, _ in letters} == ids
    assert {(dead.reason, dead.task) for dead, _, _ in letters} == {("rejected", "charge")}
    assert {state for _, _, state in letters} == {"dead"}, "the hook is called after the job is stored as dead"
    assert get_ident() not in {thread for _, thread, _ in letters}
    assert heard.empty()


def test_failing_hook_is_logged_and_does_not_affect_worker_or_other_hooks(
    app: App, charge: Task[[int], str], caplog: pytest.LogCaptureFixture
) -> None:
    heard: SimpleQueue[DeadJob] = SimpleQueue()

    @app.on_dead()
    def broken(dead: DeadJob) -> None:
        raise RuntimeError("no route to the pager")

    app.on_dead(charge)(heard.put)
    with caplog.at_level(logging.ERROR, "relet.on_dead"), app.worker(poll="50ms") as worker:
        dead = charge.enqueue(-1)
        assert heard.get(timeout=30).id == dead.id, "the others are called all the same"
        assert charge.enqueue(1).result("45s") == "charged"
        assert worker.healthy
    assert "no route to the pager" in caplog.text
    assert [one.id for one in app.dead.list()] == [dead.id]


@pytest.mark.parametrize("url", ["file"], indirect=True)  # The harness has a store of its own.
def test_dead_letter_hooks_are_also_called_under_the_test_harness(app: App, charge: Task[[int], str]) -> None:
    heard: list[object] = []
    app.on_dead(charge)(lambda dead: heard.append(dead.args["order_id"]))
    with relet_test(app) as t:
        charge.enqueue(-7)
        charge.enqueue(7)
        t.run_until_idle()
    assert heard == [-7]


def test_coroutine_function_is_rejected_as_hook(app: App) -> None:
    async def alert(_dead: DeadJob) -> None: ...

    with pytest.raises(DefinitionError, match="not a plain function"):
        app.on_dead()(alert)


@pytest.mark.slow
@pytest.mark.parametrize("error", [ValueError, SystemExit, asyncio.CancelledError])
def test_hook_that_raised_an_error_is_still_called_for_the_next_dead_job(shared_url, caplog, error):
    app = App(shared_url)
    called = []

    @app.task
    def reject() -> None:
        raise Reject

    @app.on_dead()
    def hook(job):
        called.append(job.id)
        raise error

    with app, app.worker():
        jobs = [reject.enqueue(), reject.enqueue()]
        until(lambda: sum(record.name == "relet.on_dead" for record in caplog.records) == 2)
    assert sorted(called) == sorted(job.id for job in jobs)


SLOW_HOOK = """
import threading
from relet import App, Reject

app = App("sqlite:///jobs.db")
hook_started = threading.Event()

@app.task(name="rejects")
def rejects():
    raise Reject("no")

@app.on_dead()
def report(job):
    hook_started.set()
    threading.main_thread().join()
    threading.Event().wait(0.2)
    print("reported", job.task)

with app.worker():
    rejects.enqueue()
    hook_started.wait()
"""


@pytest.mark.slow
def test_process_does_not_exit_until_a_running_dead_letter_hook_has_finished(tmp_path):
    output = subprocess.check_output([sys.executable, "-c", SLOW_HOOK], cwd=tmp_path, text=True, timeout=60)

    assert output == "reported rejects\n"
