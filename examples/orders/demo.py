"""The automated demo: repeatedly place orders and kill or freeze a worker at a random moment."""

from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Self

from examples.retry import is_met, with_retries
from relet import App, Job

LEASE_S = 3
"""The lease in seconds. It is much shorter than the default of 90, so that a frozen worker loses it quickly."""
TIMEOUT_S = 60.0
FREEZE_EVERY = 10
"""Every tenth round freezes the worker until its lease has expired and then resumes it, instead of killing it."""


class Workers:
    """A group of ordinary, named worker processes. A killed worker is restarted."""

    def __init__(self, log: Path, app: str, names: Sequence[str] = ("a", "b")) -> None:
        self.names = names
        self._app = app
        self._log = log.open("ab")
        self._processes = {name: self._start(name) for name in names}

    def kill(self, name: str) -> None:
        """Kill a worker with SIGKILL, which gives it no chance to clean up, and then restart it."""
        self._processes[name].kill()
        self._processes[name].wait()
        self._processes[name] = self._start(name)

    def send_signal(self, name: str, number: signal.Signals) -> None:
        """Send a signal to a worker, for example to freeze or resume it."""
        self._processes[name].send_signal(number)

    def _start(self, name: str) -> subprocess.Popen[bytes]:
        options = ["--worker", name, "--slots", "4", "--lease", f"{LEASE_S}s", "--log-level", "warning"]
        command = [sys.executable, "-m", "relet", "worker", "-A", self._app, *options]
        return subprocess.Popen(command, stderr=self._log, env=os.environ)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for process in self._processes.values():
            process.send_signal(signal.SIGCONT)
            process.terminate()
        for process in self._processes.values():
            process.wait()
        self._log.close()


@dataclass
class Demo:
    """The rounds of the demo.

    Each round places orders, kills or freezes the busiest worker, and waits for the orders.
    """

    workers: Workers
    app: App
    place_orders: Callable[[int, float], Mapping[str, Job[None]]]
    """Places a number of orders whose steps take a number of seconds, and returns their jobs by order number."""
    orders: int = 5
    seconds: float = 0.1
    """The duration in seconds of each of an order's two steps."""
    placed: set[str] = field(default_factory=set[str])
    kills: int = 0
    freezes: int = 0
    interrupted: int = 0
    """The total number of jobs that workers were running when they were killed or frozen."""

    def lines(self) -> list[str]:
        """Format the counts as lines of a table."""
        counts = {"kill -9": self.kills, "frozen past the lease": self.freezes, "jobs interrupted": self.interrupted}
        return [f"{label:<22}{count:>7,}" for label, count in counts.items()]

    def run_round(self, number: int) -> None:
        """Run the round with this number, counted from 1."""
        self.freeze() if number % FREEZE_EVERY == 0 else self.kill()

    def kill(self) -> None:
        """Run one round that kills the busiest worker at a random moment."""
        jobs = self._place_orders()
        name = self._busiest()
        self.workers.kill(name)
        self.kills += 1
        self._wait_until_finished(jobs)

    def freeze(self) -> None:
        """Run one round that freezes the busiest worker at a random moment.

        The worker resumes after its lease has expired and the other worker has taken over its orders.
        """
        jobs = self._place_orders()
        name = self._busiest()
        self.workers.send_signal(name, signal.SIGSTOP)
        time.sleep(LEASE_S + 1)
        self.workers.send_signal(name, signal.SIGCONT)
        self.freezes += 1
        self._wait_until_finished(jobs)

    def _place_orders(self) -> list[Job[None]]:
        jobs = self.place_orders(self.orders, self.seconds)
        self.placed |= jobs.keys()
        time.sleep(random.uniform(0, 2 * self.seconds))
        return list(jobs.values())

    def _busiest(self) -> str:
        held = Counter(lease.worker for lease in with_retries(self.app.leases.list))
        name = max(self.workers.names, key=lambda name: held[name])
        self.interrupted += held[name]
        return name

    def _wait_until_finished(self, jobs: list[Job[None]]) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while not is_met(lambda: all(job.state.ended for job in jobs) and all_jobs_finished(self.app)):
            if time.monotonic() > deadline:
                raise TimeoutError(f"The orders did not finish within {TIMEOUT_S:g} s. To see why, run: relet status")
            time.sleep(0.02)


def all_jobs_finished(app: App) -> bool:
    """Return whether the store has no unfinished job."""
    return not any(count for state, count in app.jobs.counts().items() if not state.ended)
