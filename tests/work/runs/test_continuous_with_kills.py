"""Test continuous routines on real worker processes that are killed or terminated."""

import sys
import time
from itertools import pairwise
from pathlib import Path
from subprocess import DEVNULL, Popen
from typing import NamedTuple

import pytest

from relet import App
from tests.support.waiting import until
from tests.work.timing import SHORT_LEASE_FLAGS

CODE = """
import asyncio, os, time
from relet import App, Context
app = App()

def write(name: str, what: str) -> None:
    with open(os.environ["LEDGER"], "a") as ledger:
        ledger.write(f"{name} {os.environ['CREW']} {what} {time.monotonic_ns()}\\n")

@app.routine(continuous=True, idle="20ms")
def plain() -> None:
    write("plain", "begin")
    time.sleep(0.1)
    write("plain", "end")

@app.routine(continuous=True, idle="20ms")
async def on_loop() -> None:
    write("on-loop", "begin")
    await asyncio.sleep(0.1)
    write("on-loop", "end")

@app.routine(continuous=True, idle="20ms", executor="process")
def apart() -> None:
    write("apart", "begin")
    time.sleep(0.1)
    write("apart", "end")

@app.routine(continuous=True, idle="1h", executor="process")
async def rests_apart(ctx: Context) -> None:
    write("rests-apart", "begin")
    write("rests-apart", "end")
"""
ROUTINES = ("plain", "on-loop", "apart", "rests-apart")


class Line(NamedTuple):
    """One line of the ledger file."""

    routine: str
    worker: str
    what: str
    at: float


class Workers:
    """Workers with separate lock directories, so that they detect a dead worker only when its lease expires."""

    def __init__(self, folder: Path, url: str) -> None:
        self.folder = folder
        self.url = url
        self.workers: dict[str, Popen[bytes]] = {}

    def start(self, name: str) -> None:
        command = [sys.executable, "-m", "relet", "worker", "-A", "keeping", "--url", self.url, "--quiet"]
        command += [*SHORT_LEASE_FLAGS, "--lock-dir", str(self.folder / f"locks-{name}")]
        path = f"{self.folder}:{':'.join(sys.path)}"
        env = {"PYTHONPATH": path, "LEDGER": str(self.folder / "ledger"), "CREW": name, "PATH": "/usr/bin:/bin"}
        self.workers[name] = Popen(command, cwd=self.folder, env=env, stdout=DEVNULL, stderr=DEVNULL)

    def lines(self) -> list[Line]:
        path = self.folder / "ledger"
        found = [line.split() for line in path.read_text().split("\n")[:-1]] if path.exists() else []
        return [Line(routine, worker, what, int(at) / 1e9) for routine, worker, what, at in found]

    def at_it(self, name: str) -> bool:
        """Return whether this worker has completed a pass of every routine."""
        return {line.routine for line in self.lines() if line.worker == name and line.what == "end"} == set(ROUTINES)

    def end(self) -> None:
        for worker in self.workers.values():
            worker.terminate()
        for worker in self.workers.values():
            assert worker.wait(20) in (0, -9)


def check_one_at_a_time(lines: list[Line], routine: str, killed: str) -> None:
    """Assert that each pass started after the previous pass had finished or its worker had been killed."""
    order = sorted((line for line in lines if line.routine == routine), key=lambda line: line.at)
    assert [line.worker for line in order] == sorted(line.worker for line in order), "one after the other"
    for one, two in pairwise(order):
        cut_off = one.worker == killed != two.worker
        assert (one.what, two.what) in {("begin", "end"), ("end", "begin"), *([("begin", "begin")] if cut_off else [])}


def ends_of(store, routine: str) -> list[str]:
    """Return the outcomes of the attempts of the routine's only live job."""
    row = store.insights.schedule(routine)
    assert row is not None
    (run,) = row.live
    return [attempt.outcome for attempt in store.insights.attempts(run)]


@pytest.mark.slow
def test_always_running_task_moves_to_another_worker_after_a_kill_and_never_runs_twice_at_once(
    shared_url: str, tmp_path: Path
) -> None:
    (tmp_path / "keeping.py").write_text(CODE)
    crew = Workers(tmp_path, shared_url)
    store = App(shared_url).open_store()

    def both_live() -> bool:
        return sum(session.live and not session.sends_only for session in store.insights.sessions()) >= 2

    try:
        crew.start("1")
        until(lambda: crew.at_it("1"), pause=0.02)
        crew.start("2")
        until(both_live, pause=0.02)
        time.sleep(1)
        assert {line.worker for line in crew.lines()} == {"1"}, "the second one stands by"
        crew.workers["1"].kill()
        until(lambda: crew.at_it("2"), pause=0.02)
        crew.start("3")
        until(both_live, pause=0.02)
        crew.workers["2"].terminate()
        crew.workers["2"].wait(45)  # A second signal would kill it while it exits.
        until(lambda: crew.at_it("3"), pause=0.02)
        ends = {routine: ends_of(store, routine) for routine in ROUTINES}
    finally:
        store.close()
        crew.end()
    lines = crew.lines()
    for routine in ROUTINES:
        check_one_at_a_time(lines, routine, killed="1")
        assert ends[routine] == ["lost", "release"], "by the lease, and by hand"
