"""Benchmarks of the supervisor (`relet up`): its CPU and memory use, and how fast it recovers from a killed worker."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Generator, Iterator
from contextlib import contextmanager

import psutil

from benchmarks.core import Measurement
from benchmarks.tasks import hold
from benchmarks.testbed import Testbed, producer_app, wait_for
from relet.records.slots import SlotInfo
from relet.supervise.control import AskStatus, call_supervisor
from relet.supervise.state_dir import FOLDER, StateDirectory
from tests.support.pages import ROOT

IDLE_S = 20
SUPERVISOR_CONFIG = '[up]\napp = "benchmarks.tasks:app"\n[up.primary]\n[up.backup]\n'


def measure_supervisor(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Run two workers under `relet up`, and measure recovery from kills, idle cost, and shutdown after the supervisor
    is killed.
    """
    url = testbed.new_store()
    producer_app(url).open()
    with supervised(testbed, url) as (process, state_dir):
        waits = [seconds_to_run_again(testbed, state_dir, number) for number in range(max(3, scale))]
        time.sleep(3)
        used = testbed.cpu(process)
        began = time.monotonic()
        time.sleep(IDLE_S)
        idle = (testbed.cpu(process) - used) / (time.monotonic() - began)
        yield Measurement(testbed.engine, "idle supervisor of two workers", idle * 100, "% CPU")
        sizes = [helper.memory_info().rss / 2**20 for helper in _supervisor_processes(process.pid)]
        note = f"and {sum(sizes[1:]):.1f} MB for the helper process that stops orphaned children"
        median = sorted(waits)[len(waits) // 2]
        yield Measurement(testbed.engine, "memory of the supervisor", sizes[0], "MB RSS", note=note)
        name = "job of a killed process runs again, under `relet up`"
        yield Measurement(
            testbed.engine,
            name,
            max(waits),
            "s",
            note=f"worst of {len(waits)}, median {median:.2f} s",
        )
        pids = [slot.pid for slot in call_supervisor(state_dir, AskStatus()).slots]
        process.kill()
        killed_at = time.monotonic()
        wait_for(lambda: not any(psutil.pid_exists(pid) for pid in pids if pid), 30)
        yield Measurement(
            testbed.engine, "idle workers of a killed supervisor are gone", time.monotonic() - killed_at, "s"
        )


def _supervisor_processes(pid: int) -> list[psutil.Process]:
    """Return the supervisor's process, followed by its child processes that are not workers."""
    supervisor = psutil.Process(pid)
    return [supervisor, *(child for child in supervisor.children() if "worker" not in child.cmdline())]


def seconds_to_run_again(testbed: Testbed, state_dir: StateDirectory, number: int) -> float:
    """Kill the worker that runs a job, and return the seconds until the job starts again."""
    wait_for(lambda: all(slot.state == "online" for slot in call_supervisor(state_dir, AskStatus()).slots), 30)
    starts_file = testbed.home / f"held{number}"
    hold.enqueue(str(starts_file))
    busy: list[SlotInfo] = []
    wait_for(
        lambda: busy.extend(slot for slot in call_supervisor(state_dir, AskStatus()).slots if slot.running) or busy,
        30,
        0.1,
    )
    victim = busy[0].pid
    killed_at = time.monotonic()
    assert victim is not None
    os.kill(victim, signal.SIGKILL)
    wait_for(lambda: len(starts_file.read_text().split()) > 1, 60)
    return float(starts_file.read_text().split()[1]) - killed_at


@contextmanager
def supervised(testbed: Testbed, url: str) -> Generator[tuple[subprocess.Popen[bytes], StateDirectory]]:
    """Run `relet up` with two benchmark workers. Yield its process and its state directory once it accepts requests."""
    home = testbed.home / f"up{testbed.store_count}"
    home.mkdir()
    (home / "relet.toml").write_text(SUPERVISOR_CONFIG)
    environment = {key: value for key, value in os.environ.items() if not key.startswith("RELET_")}
    environment |= {"RELET_URL": url, "RELET_LOCK_DIR": str(home / "locks"), "PYTHONPATH": str(ROOT)}
    with (home / "up.log").open("wb") as log:
        process = subprocess.Popen(
            [sys.executable, "-m", "relet", "up"], cwd=home, env=environment, stdout=log, stderr=log
        )
    state_dir = StateDirectory(home / FOLDER)
    try:
        wait_for(state_dir.answers, 30)
        yield process, state_dir
    finally:
        testbed.stop_process(process)
