"""Declare the rows of the benchmark, and measure one of them on a store of its own."""

from __future__ import annotations

import gc
import logging
import os
import time
from collections.abc import Callable, Generator, Iterable
from contextlib import ExitStack, contextmanager
from functools import cached_property
from typing import Any, NamedTuple, TypeVar

import psutil
from starlette.testclient import TestClient

from benchmarks.features.tasks import app
from benchmarks.testbed import tree_cpu
from relet import State
from relet.app.tasks.task import Call

T = TypeVar("T")

GROWTH = 10
TIMEOUT_SECONDS = 600
UNFINISHED = (State.READY, State.RUNNING, State.WAITING, State.SCHEDULED)


class Row(NamedTuple):
    """One use of Relet. `work` must enter `Rig.measuring` once."""

    name: str
    title: str
    size: int
    baseline: str
    """The name of the row with which this one is compared. A baseline has its own name here."""
    work: Work


ROWS: dict[str, Row] = {}


def row(title: str, size: int, baseline: str = "empty_job") -> Callable[[Work], Work]:
    """Add a function to `ROWS` under its own name."""

    def declare(work: Work) -> Work:
        ROWS[work.__name__] = Row(work.__name__, title, size, baseline, work)
        return work

    return declare


class Rig:
    """The store of one row, and the means to use it. Each row has a process of its own, and runs at several sizes."""

    def __init__(self, url: str, server_pid: int | None, stack: ExitStack) -> None:
        self.url = url
        self.stack = stack
        self.app = app
        self.cost_us = 0.0
        """The processor time for each unit of the last measured block."""
        self._server_pid = server_pid
        self._has_worker = False
        self._parts: dict[object, Any] = {}

    @contextmanager
    def measuring(self, units: int) -> Generator[None]:
        """Measure the processor time of this process, its children and the database server."""
        gc.collect()  # A full collection that the setup has made due would outweigh a small block.
        others = self._cpu_of_others()
        own = time.process_time()
        yield
        own = time.process_time() - own
        self.cost_us = (own + self._cpu_of_others() - others) / units * 1e6

    def _cpu_of_others(self) -> float:
        pids = [child.pid for child in psutil.Process().children()]
        return sum(tree_cpu(pid) for pid in (*pids, self._server_pid) if pid is not None)

    def once(self, build: Callable[[Rig], T]) -> T:
        """Return what `build` has returned for this row, and call it only the first time."""
        if build not in self._parts:
            self._parts[build] = build(self)
        return self._parts[build]

    @cached_property
    def http(self) -> TestClient:
        """A client that calls the web application in this process."""
        return self.stack.enter_context(TestClient(self.app.dashboard(open_to_all=True), base_url="http://localhost"))

    def start_worker(self) -> None:
        """Start a worker with default settings in this process, unless one is running."""
        if not self._has_worker:
            self._has_worker = True
            self.stack.enter_context(self.app.worker())

    def run(self, calls: Iterable[Call[Any]], units: int, *, dead: bool = False) -> None:
        """Measure enqueuing these jobs in one call, and running them and all that they start."""
        self.start_worker()
        with self.measuring(units):
            self.app.enqueue_many(calls)
            self.wait_until_idle(dead=dead)

    def repeat(self, call: Callable[[int], object], times: int) -> None:
        """Measure calls in a loop. Each gets a number that no call of a smaller size has had."""
        with self.measuring(times):
            for n in range(times):
                call(GROWTH * times + n)

    def wait_until_idle(self, *, dead: bool = False) -> None:
        """Wait until no job is unfinished. The pauses grow, so that waiting costs little."""
        began = time.monotonic()
        while (waited := time.monotonic() - began) < TIMEOUT_SECONDS:
            time.sleep(max(0.1, waited / 4))
            counts = self.app.jobs.counts()
            if counts[State.DEAD] and not dead:
                raise RuntimeError(f"A job has failed: {self.app.dead.list(limit=1)[0].error}")
            if not any(counts[state] for state in UNFINISHED):
                return
        raise TimeoutError(f"The jobs have not finished: {self.app.jobs.counts()}")


Work = Callable[[Rig, int], None]


def measure(name: str, url: str, server_pid: int | None) -> tuple[float, float]:
    """Return the microseconds for each unit of a row, at its size and at ten times that. Call this in a new process."""
    for variable in [variable for variable in os.environ if variable.startswith("RELET_")]:
        del os.environ[variable]
    os.environ["RELET_URL"] = url
    logging.getLogger().addHandler(logging.NullHandler())
    size, work = ROWS[name].size, ROWS[name].work
    costs: list[float] = []
    with ExitStack() as stack:
        rig = Rig(url, server_pid, stack)
        stack.callback(app.close)
        # The first run only opens the connections, and prepares the statements.
        for each in (max(2, size // 5), size, GROWTH * size):
            work(rig, each)
            costs.append(rig.cost_us)
    return costs[1], costs[2]
