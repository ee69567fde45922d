"""Benchmark the Node example worker against one `relet web` server: throughput, server CPU time and start latency."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from statistics import median

import psutil

from benchmarks.core import Measurement
from benchmarks.testbed import Testbed
from examples.remote.tasks import app, digest
from relet.settings import Settings
from tests.support.pages import ROOT

LATENCY_SAMPLES = 40
SERVER_COMMAND = (sys.executable, "-m", "relet", "web", "-A", "examples.remote.tasks", "--port", "0", "--auth", "off")
WORKER_COMMAND = ("node", str(ROOT / "examples" / "remote" / "worker.mjs"))


def measure_remote_worker(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Start the server and the worker, and measure them. Without Node, nothing is measured."""
    if shutil.which("node") is None:
        print("# remote workers are not measured, because node is not on the PATH", file=sys.stderr)
        return
    url = testbed.new_store()
    app.settings = Settings.load(code={"url": url}, env={})
    environment = os.environ | {"RELET_URL": url}
    with app, subprocess.Popen(SERVER_COMMAND, env=environment, stderr=subprocess.PIPE, text=True) as server:
        startup_line = next(line for line in server.stderr or () if "serving" in line)
        environment["RELET_SERVER"] = startup_line.split()[-1].partition("/admin")[0]
        with subprocess.Popen(WORKER_COMMAND, env=environment) as worker:
            try:
                yield from _measure(testbed.engine, psutil.Process(server.pid), 2_000 * scale)
            finally:
                worker.kill()
                server.kill()


def _measure(engine: str, server: psutil.Process, jobs: int) -> Iterator[Measurement]:
    waits: list[float] = []
    for _ in range(LATENCY_SAMPLES):
        (job := digest.enqueue("a")).result(60)
        waits.append((job.attempts[0].started_at - job.info().created_at).total_seconds())
        time.sleep(0.05)
    yield Measurement(engine, "claim by an idle remote worker, p50", median(waits) * 1e3, "ms")
    before = sum(server.cpu_times()[:2])
    first, *_, last = app.enqueue_many(digest.call("a") for _ in range(jobs))
    last.result(600)
    note = f"web server {(sum(server.cpu_times()[:2]) - before) / jobs * 1e6:.0f} µs a job"
    took = (last.attempts[0].ended_at - first.attempts[0].started_at).total_seconds()
    yield Measurement(engine, "drain, one remote worker", jobs / took, "jobs/s", note=note)
