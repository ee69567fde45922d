"""An active and a standby worker under `relet up`, which swap roles after a kill, a hang or a manual promotion."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from relet import App
from tests.support.freezing import freeze_process
from tests.support.up import Up
from tests.support.waiting import until
from tests.work.timing import SHORT_LEASE

pytestmark = pytest.mark.slow


TASKS = """\
import os, time
from relet import App
from relet.maintain import reclaim
app = App()
reclaim.EXIT_CAUSE_WAIT_US *= 10_000  # Wait for the cause of a death, however late the supervisor reports it.

@app.task
def nap(seconds: float, hold: str = "") -> int:
    with open("runs", "a") as runs:
        runs.write(f"{os.getpid()}\\n")
    time.sleep(seconds)
    while hold and os.path.exists(hold):
        time.sleep(0.01)
    return os.getpid()
"""
WORKER_CONFIG = {"seat": "jobs", "slots": 4, **SHORT_LEASE}


@pytest.fixture
def up(shared_url: str, tmp_path: Path) -> Iterator[Up]:
    programs = {"primary": WORKER_CONFIG, "backup": {**WORKER_CONFIG, "seat_rank": 1}}
    with Up(tmp_path, programs, tasks=TASKS, RELET_URL=shared_url) as up:
        until(lambda: {"online", "standby"} == {slot.state for slot in up.slots().values()}, 60)
        yield up


@pytest.fixture
def app(shared_url: str) -> Iterator[App]:
    with App(shared_url) as app:
        yield app


def runs(up: Up) -> list[int]:
    """Return the PID of each run."""
    lines = (up.folder / "runs").read_text().splitlines() if (up.folder / "runs").exists() else []
    return [int(pid) for pid in lines]


def test_standby_takes_over_when_active_worker_is_killed(up: Up, app: App) -> None:
    holder, standby = sorted(up.slots().values(), key=lambda slot: slot.state)
    (up.folder / "hold").touch()
    job = app.enqueue_by_name("tasks.nap", {"seconds": 0, "hold": "hold"})
    assert until(lambda: runs(up))[0] == holder.pid
    until(
        lambda: "seat.standby" in up.said
    )  # until it has seen an active worker, a standby waits 2 s before taking over

    os.kill(holder.pid or 0, signal.SIGKILL)
    again = until(lambda: runs(up)[1:])[0]
    assert again == standby.pid
    (up.folder / "hold").unlink()
    assert job.result("45s") == standby.pid
    assert job.attempts[0].error == f"its process {holder.pid} is gone: killed by SIGKILL"

    up.until(holder.name, "standby")
    app.workers.promote(next(worker.name for worker in app.workers.list() if worker.standby))
    up.until(holder.name, "online")
    up.until(standby.name, "standby")
    assert app.enqueue_by_name("tasks.nap", {"seconds": 0}).result("45s") == up.slots()[holder.name].pid


def test_frozen_worker_wakes_up_as_a_standby_after_a_failover(up: Up, app: App, shared_url: str) -> None:
    """This simulates a disconnected host. No exit is observed, so only the lease expiry triggers the takeover."""
    holder, standby = sorted(up.slots().values(), key=lambda slot: slot.state)
    freeze_process(holder.pid or 0, shared_url)
    up.until(standby.name, "online")
    os.kill(holder.pid or 0, signal.SIGCONT)
    pids = {app.enqueue_by_name("tasks.nap", {"seconds": 0}).result("45s") for _ in range(10)}
    assert pids == {standby.pid}
    assert up.until(holder.name, "standby").pid == holder.pid
