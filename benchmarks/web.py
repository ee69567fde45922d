"""Benchmarks of the web server: page load times with two million jobs, and the effect of 200 requests per second on a
busy worker.
"""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing, contextmanager
from itertools import cycle
from typing import NamedTuple

import psutil
import psycopg

from benchmarks import raw
from benchmarks.core import Measurement
from benchmarks.dashboard_data import FINISHED_JOBS, READY_JOBS, SMALL_QUEUE_JOBS, fill_store, page_paths
from benchmarks.testbed import Testbed, wait_for

LOAD_PATHS = ("/api/v1/status", "/api/v1/jobs?limit=50", "/admin/workers", "/api/v1/queues", "/livez", "/metrics")
"""The paths that are requested while the worker is busy."""
RATE = 200
CLIENTS = 16
EXTRA_JOBS = 300_000
"""The number of extra jobs per unit of scale that keep the worker busy."""
REQUESTS_PER_PAGE = 40
INTERVAL_S = 1.0
MAX_LOAD_S = 60.0


class Interval(NamedTuple):
    """The worker's throughput and the request durations during one interval of about a second."""

    rate: float
    """The number of jobs that the worker ran per second."""
    took: list[float]
    """The durations of the requests in this interval, in seconds."""


def measure_dashboard(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Measure the dashboard's page load times and memory use.

    This leaves the filled store unchanged, so it can be reused.
    """
    url = testbed.filled[scale] = _filled_store(testbed, scale)
    with testbed.open_store(url) as store:
        paths = page_paths(store)
    # Otherwise the server would clean up after the bulk load while the pages are being timed.
    if testbed.server is not None:
        with psycopg.connect(url, autocommit=True) as connection:
            connection.execute("vacuum analyze")
            connection.execute("checkpoint")
    os.sync()
    with running_web_server(testbed, url) as (server, port):
        yield from measure_pages(
            testbed, server, port, paths, f"page load with {(FINISHED_JOBS + READY_JOBS) * scale:,} jobs"
        )
        yield Measurement(
            testbed.engine, "web server's memory", psutil.Process(server).memory_info().rss / 2**20, "MB RSS"
        )


def measure_web_load(testbed: Testbed, scale: int) -> Iterator[Measurement]:
    """Measure a busy worker under request load. This runs the store's jobs, so the store cannot be reused."""
    url = _filled_store(testbed, scale)
    testbed.reset_run_counters()
    with running_web_server(testbed, url) as (server, port):
        with testbed.open_store(url) as store:
            for _ in range(scale):
                store.enqueue(raw.jobs(EXTRA_JOBS))
        yield from measure_worker_under_load(
            testbed, url, server, port, (READY_JOBS + EXTRA_JOBS) * scale + SMALL_QUEUE_JOBS
        )


def _filled_store(testbed: Testbed, scale: int) -> str:
    if url := testbed.filled.pop(scale, None):
        return url
    url = testbed.new_store()
    with testbed.open_store(url) as store:
        fill_store(store, scale)
    return url


def measure_pages(testbed: Testbed, server: int, port: int, paths: Sequence[str], label: str) -> Iterator[Measurement]:
    """Request each page repeatedly, with a changing query string that defeats the cache.

    Yields the 95th percentile of all requests, that of the slowest page, and the CPU time of the most expensive page.
    CPU time is the more reliable number on a shared machine.
    """
    took: dict[str, list[float]] = {}
    used: dict[str, float] = {}
    for path in paths:
        before = server_cpu_seconds(testbed, server)
        took[path] = _time_page(port, f"/admin/workers{path}", REQUESTS_PER_PAGE)
        used[path] = (server_cpu_seconds(testbed, server) - before) / REQUESTS_PER_PAGE
    slowest = sorted(((_p95(times) * 1000, path or "/") for path, times in took.items()), reverse=True)[:6]
    most_expensive = max(used, key=lambda path: used[path])
    note = ", ".join(f"{path} {ms:.0f}" for ms, path in slowest)
    all_times = [seconds for times in took.values() for seconds in times]
    yield Measurement(testbed.engine, f"{label}, all pages, p95", _p95(all_times) * 1000, "ms")
    yield Measurement(testbed.engine, f"{label}, slowest page, p95", slowest[0][0], "ms", note=note)
    yield Measurement(
        testbed.engine,
        f"{label}, CPU time of the most expensive page",
        used[most_expensive] * 1000,
        "ms",
        note=most_expensive or "/",
    )


def measure_worker_under_load(testbed: Testbed, url: str, server: int, port: int, ready: int) -> Iterator[Measurement]:
    """Measure the CPU cost of a request, then the effect of requests on a worker's throughput.

    Intervals with and without requests alternate, so that both see the same machine load and the same store.
    """
    before = server_cpu_seconds(testbed, server)
    client_cpu = time.process_time()
    quiet = [measure_interval(testbed, port, RATE) for _ in range(5)]
    request_count = sum(len(interval.took) for interval in quiet)
    used = (server_cpu_seconds(testbed, server) - before) / request_count * 1000
    client_cpu = (time.process_time() - client_cpu) / request_count * 1000
    label = f"CPU time per request, at {request_count / len(quiet):.0f} per second"
    yield Measurement(
        testbed.engine, label, used, "ms", note=f"web server and database; the client uses {client_cpu:.2f} ms more"
    )
    process = testbed.worker(url, slots=1000)
    wait_for(lambda: testbed.runs()[0] > 0, 60)
    pairs: list[tuple[Interval, Interval]] = []
    until = time.monotonic() + MAX_LOAD_S
    while time.monotonic() < until:
        pair = measure_interval(testbed, port, 0), measure_interval(testbed, port, RATE)
        if testbed.runs()[0] >= ready:
            break  # The worker ran out of jobs during this pair of intervals, so the pair is discarded.
        pairs.append(pair)
    testbed.stop_process(process)
    alone, beside = (
        sum(interval.rate for interval in intervals) / len(pairs) for intervals in zip(*pairs, strict=True)
    )
    took = [seconds for _, loaded in pairs for seconds in loaded.took]
    note = f"{len(pairs)} seconds of each; {len(took) / len(pairs):.0f} requests a second"
    label = f"drain beside {RATE} requests a second"
    yield Measurement(testbed.engine, label, beside, "jobs/s", beside / alone, "no requests", note=note)
    yield Measurement(
        testbed.engine, f"request latency at {RATE} per second during the drain, p95", _p95(took) * 1000, "ms"
    )


def measure_interval(testbed: Testbed, port: int, rate: int) -> Interval:
    """Measure the worker for one interval while clients send `rate` requests per second."""
    load = LoadGenerator(port, rate)
    runs = testbed.runs()[0]
    began = time.monotonic()
    time.sleep(INTERVAL_S)
    done = testbed.runs()[0] - runs
    seconds = time.monotonic() - began
    return Interval(done / seconds, load.stop())


def server_cpu_seconds(testbed: Testbed, server: int) -> float:
    """Return the CPU seconds that the web server and the database server have used."""
    return sum(psutil.Process(server).cpu_times()[:2]) + testbed.server_cpu()


class LoadGenerator:
    """Client threads that send evenly spaced requests at a fixed rate until they are stopped."""

    def __init__(self, port: int, rate: int) -> None:
        self._port = port
        self._interval = CLIENTS / rate if rate else 0.0
        self._stopped = threading.Event()
        self._took: list[float] = []
        self._threads = [threading.Thread(target=self._send_requests, args=(n,)) for n in range(CLIENTS if rate else 0)]
        for thread in self._threads:
            thread.start()

    def stop(self) -> list[float]:
        """Stop the clients and return the duration of each request in seconds."""
        self._stopped.set()
        for thread in self._threads:
            thread.join()
        return self._took

    def _send_requests(self, index: int) -> None:
        due = time.monotonic() + index * self._interval / CLIENTS
        with closing(Client(self._port)) as client:
            for path in cycle(LOAD_PATHS):
                if self._stopped.wait(max(0.0, due - time.monotonic())):
                    return
                self._took.append(client.time_request(path))
                due += self._interval


@contextmanager
def running_web_server(testbed: Testbed, url: str) -> Generator[tuple[int, int]]:
    """Run `relet web` on this store, and yield its process id and its port."""
    environment = {**os.environ, "BENCH_DIR": str(testbed.home)}
    process = subprocess.Popen(
        [sys.executable, "-m", "relet.cli", "web", "--port", "0", "--auth", "off", "--url", url],
        env=environment,
        stderr=subprocess.PIPE,
        text=True,
        cwd=testbed.home,
    )
    assert process.stderr is not None
    try:
        line = next(line for line in process.stderr if "serving" in line)
        port = int(line.partition("127.0.0.1:")[2].partition("/")[0])
        threading.Thread(target=process.stderr.read, daemon=True).start()
        yield process.pid, port
    finally:
        process.terminate()
        process.wait(20)


class Client:
    """A minimal HTTP client.

    It does as little as possible, because it shares the CPUs with the server that it measures.
    """

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), timeout=60)
        self._head = f"HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\n\r\n"

    def time_request(self, path: str) -> float:
        """Request a path and return the seconds until the whole response has arrived."""
        began = time.perf_counter()
        self._socket.sendall(f"GET {path} {self._head}".encode())
        answer = self._socket.recv(2**18)
        length = re.search(rb"\r\ncontent-length: (\d+)\r\n(?:.+\r\n)*\r\n", answer)
        assert answer.startswith(b"HTTP/1.1 200"), f"{path}: {answer[:100]}"
        assert length is not None, "Expected the complete headers, with content-length, in the first read."
        left = length.end() + int(length[1]) - len(answer)
        while left:
            left -= len(self._socket.recv(left))
        return time.perf_counter() - began

    def close(self) -> None:
        self._socket.close()


def _time_page(port: int, path: str, times: int) -> list[float]:
    separator = "&" if "?" in path else "?"
    with closing(Client(port)) as client:
        return [client.time_request(f"{path}{separator}request={number}") for number in range(times)]


def _p95(times: list[float]) -> float:
    return sorted(times)[int(len(times) * 0.95)] if len(times) > 1 else times[0]
