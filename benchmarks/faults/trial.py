"""Run one fault against one broker: two workers, some long tasks on the first, and a stream of short tasks."""

from __future__ import annotations

import json
import os
import random
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from threading import Event, Thread
from typing import NamedTuple

from benchmarks.faults.brokers import Broker
from benchmarks.faults.ledger import Entry, Fate, Result, Stored, evaluate, read_ledger
from benchmarks.peers.deployment import BenchmarkFailed
from benchmarks.testbed import wait_for

HERE = Path(__file__).parent
START_SECONDS = 300
STREAM_BEFORE_SECONDS = 5
STREAM_AFTER_SECONDS = 10
OBSERVE_SECONDS = 120
"""How long after the fault a trial waits for tasks that have not ended. That exceeds Relet's lease."""


class Fault(NamedTuple):
    """A fault, and the work that it meets."""

    title: str
    apply: Callable[[Trial], object]
    tasks: tuple[tuple[str, float], ...]
    """The kind of each long task, and how many seconds after the beginning of the fault it ends."""
    pool: str = "prefork"
    shares_host: bool = True
    """Whether the workers see each other's lock files, by which Relet notices a death at once."""
    stops_broker: bool = False
    restarts_workers: bool = False
    """Whether a worker that exits is started again, as a supervisor would."""


class Trial:
    """The processes and the files of one trial."""

    def __init__(self, fault: Fault, broker: Broker, home: Path, *, acks_late: bool) -> None:
        self.broker = broker
        self.workers: dict[str, subprocess.Popen[bytes]] = {}
        """The latest process of the workers "first" and "second"."""
        self._fault = fault
        self._home = home
        self._processes: list[subprocess.Popen[bytes]] = []
        self._is_over = Event()
        self._restarts = 0
        inherited = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("RELET_", "CELERY_", "FAULTS_", "PG", "PYTHON"))
        }
        self._variables = inherited | broker.variables | {"PYTHONPATH": str(HERE), "C_FORCE_ROOT": "1"}
        if acks_late:
            self._variables["FAULTS_ACKS_LATE"] = "1"

    def run(self) -> Result:
        """Apply the fault, and return what has become of the tasks. Raises BenchmarkFailed."""
        supervisor = Thread(target=self._re_start_workers)
        try:
            sender = self._set_up()
            if self._fault.restarts_workers:
                supervisor.start()
            self._signal("fault")
            self._fault.apply(self)
            fault_end = time.time()
            time.sleep(STREAM_AFTER_SECONDS)
            self._signal("stop")
            if sender.wait(START_SECONDS):
                raise BenchmarkFailed(f"the sender has failed. See {self._home / 'sender.log'}")
            self._await_outcome(fault_end)
        finally:
            self._is_over.set()
            if supervisor.is_alive():
                supervisor.join()
            for process in self._processes:
                signal_group(process, signal.SIGKILL)
                process.wait()
        time.sleep(2)  # The broker needs a moment to take back what the workers held.
        return self._evaluate(self.broker.stored(), fault_end)

    def entries(self, event: str, prefix: str = "") -> list[Entry]:
        """Return the ledger's entries of this event, for the names that begin with `prefix`."""
        entries = read_ledger(self._home / "ledger")
        return [entry for entry in entries if entry.event == event and entry.name.startswith(prefix)]

    def await_entries(self, event: str, prefix: str, count: int = 1) -> None:
        """Wait until the ledger has these entries. Raises BenchmarkFailed."""
        if not wait_for(lambda: len(self.entries(event, prefix)) >= count, START_SECONDS, 0.2):
            raise BenchmarkFailed(f"the ledger lacks the event {event!r} of {prefix}. See the logs in {self._home}")

    def _set_up(self) -> subprocess.Popen[bytes]:
        """Give the long tasks to the first worker, and start the second worker and the stream. Return the sender."""
        (self._home / "ledger").touch()
        self._start_worker("first")
        sender = self._start("sender", str(HERE / "application.py"), json.dumps(self._fault.tasks))
        self.await_entries("began", "long", len(self._fault.tasks))
        self._start_worker("second")
        self.await_entries("ready", "second")
        self._signal("stream")
        self.await_entries("finished", "short")
        time.sleep(STREAM_BEFORE_SECONDS + random.random())  # The fault must not be in step with the stream.
        return sender

    def _await_outcome(self, fault_end: float) -> None:
        while time.time() < fault_end + OBSERVE_SECONDS:
            stored = self.broker.stored() if self.broker.shows_held_tasks else Stored(())
            time.sleep(2)  # A task that has just left the broker needs a moment to appear in the ledger.
            if not stored.unfinished and Fate.LOST not in self._evaluate(stored, fault_end).fates:
                return

    def _evaluate(self, stored: Stored, fault_end: float) -> Result:
        return evaluate(read_ledger(self._home / "ledger"), stored, fault_end, self._restarts)

    def _re_start_workers(self) -> None:
        while not self._is_over.wait(0.5):
            for name, worker in tuple(self.workers.items()):
                if worker.poll() is not None:
                    self._restarts += 1
                    self._start_worker(name)

    def _start_worker(self, name: str) -> None:
        locks = self._home / ("locks" if self._fault.shares_host else f"locks-{name}")
        flags = f"-l INFO -n {name}@trial -c 4 -P {self._fault.pool}".split()
        self.workers[name] = self._start(
            name, "-m", "celery", "-A", "application", "worker", *flags, RELET_LOCK_DIR=str(locks)
        )

    def _signal(self, name: str) -> None:
        (self._home / name).touch()

    def _start(self, name: str, *args: str, **variables: str) -> subprocess.Popen[bytes]:
        with (self._home / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                [self.broker.python, *args],
                cwd=self._home,
                env=self._variables | variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._processes.append(process)
        return process


def signal_group(process: subprocess.Popen[bytes], number: signal.Signals) -> None:
    """Send a signal to a process and its children, if any is left."""
    with suppress(ProcessLookupError):
        os.killpg(process.pid, number)
