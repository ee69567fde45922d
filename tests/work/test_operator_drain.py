"""A drain that an operator sends through the store waits for the running jobs, whatever the worker's grace."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from threading import Event
from typing import Any

import pytest

from relet import App
from relet.work.burst import Burst
from relet.work.worker import Worker
from tests.support.waiting import WAIT_SECONDS, until

pytestmark = pytest.mark.slow

SHORT_GRACE = {"grace": "1ms", "routine_grace": "1ms"}
LONGER_THAN_A_SHUTDOWN_S = 1.5


class Shop:
    """An application whose jobs run until `finish` is set."""

    def __init__(self, app: App, folder: Path) -> None:
        self.app = app
        self.finish = Event()
        self.begun: list[str] = []
        self.workers: list[Worker] = []
        self._folder = folder

        async def export(name: str = "scheduled") -> None:
            self.begun.append(name)
            while not self.finish.is_set():  # noqa: ASYNC110  another thread sets the event
                await asyncio.sleep(0.01)

        self.export = app.task(name="export")(export)

    def start(self, name: str, **given: Any) -> Worker:
        worker = self.app.worker(worker=name, poll="50ms", lease="10s", lock_dir=str(self._folder), **given)
        self.workers.append(worker)
        worker.start()
        return worker

    def drain(self, worker: Worker) -> None:
        self.app.workers.drain(worker.settings.worker)
        until(lambda: worker.is_draining)


@pytest.fixture
def shop(shared_url: str, tmp_path: Path) -> Iterator[Shop]:
    with App(shared_url) as app:
        shop = Shop(app, tmp_path)
        yield shop
        for worker in shop.workers:
            worker.stop()
            assert worker.wait(WAIT_SECONDS)


def test_jobs_and_scheduled_runs_finish_while_a_continuous_routine_moves(shop: Shop) -> None:
    @shop.app.routine(every="1h")
    async def hourly() -> None:
        await shop.export("hourly")

    @shop.app.routine(continuous=True, timeout="1h")
    async def endless() -> None:
        shop.begun.append("endless")
        await asyncio.Event().wait()

    job = shop.export.enqueue("plain")
    old = shop.start("old", **SHORT_GRACE)
    until(lambda: len(shop.begun) == 3)
    shop.start("new")
    shop.drain(old)

    until(lambda: shop.begun.count("endless") == 2)
    assert not old.wait(LONGER_THAN_A_SHUTDOWN_S)
    status = old.status()
    assert (status.active_jobs, status.healthy) == (2, True)
    assert {worker.name: worker.state for worker in shop.app.workers.list()} == {"old": "draining", "new": "live"}

    shop.finish.set()
    assert old.wait(WAIT_SECONDS)
    assert (job.state, old.gave_back) == ("succeeded", False)
    assert sorted(shop.begun) == ["endless", "endless", "hourly", "plain"]


@pytest.mark.parametrize("request_exit", [Worker.drain, lambda worker: worker._app.workers.stop("old")])
def test_later_signal_or_stop_requeues_the_job(shop: Shop, request_exit: Any) -> None:
    job = shop.export.enqueue("plain")
    worker = shop.start("old", **SHORT_GRACE)
    until(lambda: shop.begun)
    shop.drain(worker)

    request_exit(worker)

    assert worker.wait(WAIT_SECONDS)
    assert (job.state, worker.gave_back) == ("ready", True)


def test_burst_worker_waits_too(shop: Shop) -> None:
    job = shop.export.enqueue("plain")
    worker = shop.start("old", burst=Burst(10**8), **SHORT_GRACE)
    until(lambda: shop.begun)
    shop.drain(worker)

    assert not worker.wait(LONGER_THAN_A_SHUTDOWN_S)
    shop.finish.set()
    assert worker.wait(WAIT_SECONDS)
    assert job.state == "succeeded"
