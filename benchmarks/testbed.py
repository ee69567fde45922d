"""The environment in which benchmarks run: fresh stores, worker processes, and their CPU usage."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import psutil

from benchmarks.tasks import RUN_COUNTER
from relet import App
from relet.settings import Settings
from relet.store.open import open_store
from relet.store.port.store import Store
from relet.store.schema import bring_up_to_date
from tests.support.postgres import PostgresServer


@dataclass
class Testbed:
    """The stores, worker processes and temporary directory of the benchmarks on one database engine."""

    engine: str
    home: Path
    server: PostgresServer | None = None
    store_count: int = 0
    workers: list[subprocess.Popen[bytes]] = field(default_factory=list)
    filled: dict[int, str] = field(default_factory=dict[int, str])
    """The URLs of stores that are already filled with jobs, by scale. They are reused because filling takes minutes."""
    long: bool = False
    """Whether to run the slow variants of the benchmarks (`--long`)."""

    def new_store(self) -> str:
        """Create an empty store, reset the run counters, and return the store's URL."""
        self.store_count += 1
        self.reset_run_counters()
        (self.home / "latencies").unlink(missing_ok=True)
        if self.server is None:
            url = f"sqlite:///{self.home / f'bench{self.store_count}.db'}"
        else:
            url = self.server.url(self.server.create_database(self.server.template("migrated", bring_up_to_date)))
        bring_up_to_date(url)
        return url

    @contextmanager
    def open_store(self, url: str) -> Iterator[Store]:
        """Open the store at `url` for the duration of the block."""
        store = open_store(url)
        try:
            yield store
        finally:
            store.close()

    def worker(self, url: str, **settings: object) -> subprocess.Popen[bytes]:
        """Start one worker process with these settings."""
        environment = {key: value for key, value in os.environ.items() if not key.startswith("RELET_")}
        environment |= {"RELET_URL": url, "BENCH_DIR": str(self.home), "RELET_LOCK_DIR": str(self.home / "locks")}
        environment |= {f"RELET_{name.upper()}": str(value) for name, value in settings.items()}
        with (self.home / f"worker{len(self.workers)}.log").open("wb") as log:
            process = subprocess.Popen(
                [sys.executable, "-m", "relet.cli", "worker", "-A", "benchmarks.tasks:app"],
                env=environment,
                stdout=subprocess.DEVNULL,
                stderr=log,
                start_new_session=True,
            )
        self.workers.append(process)
        return process

    def stop_process(self, process: subprocess.Popen[bytes], stop_signal: signal.Signals = signal.SIGTERM) -> None:
        """Stop a worker and wait for it."""
        if process.poll() is None:
            process.send_signal(stop_signal)
        try:
            process.wait(20)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

    def reset_run_counters(self) -> None:
        """Reset the workers' counters of job runs."""
        for slot in self.home.glob("*.slot"):
            slot.unlink()

    def runs(self) -> tuple[int, float, float]:
        """Return the number of job runs so far, and the monotonic times of the first and the last run."""
        texts = [slot.read_bytes() for slot in self.home.glob("*.slot")]
        counters = [
            counter
            for counter in (RUN_COUNTER.unpack(text) for text in texts if len(text) == RUN_COUNTER.size)
            if counter[0]
        ]
        if not counters:
            return 0, 0.0, 0.0
        return (
            sum(counter[0] for counter in counters),
            min(counter[1] for counter in counters),
            max(counter[2] for counter in counters),
        )

    def cpu(self, process: subprocess.Popen[bytes]) -> float:
        """Return the CPU seconds that a process has used."""
        times = psutil.Process(process.pid).cpu_times()
        return times.user + times.system

    def server_cpu(self) -> float:
        """Return the CPU seconds that all processes of the database server have used, or 0 for SQLite."""
        if self.server is None or self.server.pid is None:
            return 0.0
        return tree_cpu(self.server.pid)

    def close(self) -> None:
        """Kill all processes that were started."""
        for process in self.workers:
            self.stop_process(process, signal.SIGKILL)


def tree_cpu(pid: int) -> float:
    """Return the CPU seconds that a process and all its descendants have used."""
    root = psutil.Process(pid)
    total = 0.0
    for process in (root, *root.children(recursive=True)):
        try:
            times = process.cpu_times()
            own = _exact_cpu(process.pid) if sys.platform == "linux" else times.user + times.system
        except (psutil.NoSuchProcess, OSError):
            continue
        total += own + times.children_user + times.children_system
    return total


def _exact_cpu(pid: int) -> float:
    """Read the clock that `clock_getcpuclockid` names on Linux. Ticks of 10 ms are too coarse for many idle processes."""
    return time.clock_gettime(~pid << 3 | 2)


@contextmanager
def open_testbed(engine: str) -> Iterator[Testbed]:
    """Provide a temporary directory, and a server if the engine is PostgreSQL, for the duration of the block."""
    home = Path(tempfile.mkdtemp(prefix="relet-bench-"))
    server = PostgresServer.launch() if engine == "postgres" else None
    testbed = Testbed(engine, home, server)
    os.environ["BENCH_DIR"] = str(home)
    try:
        yield testbed
    finally:
        testbed.close()
        if server is not None:
            server.close()
        shutil.rmtree(home, ignore_errors=True)


def producer_app(url: str) -> App:
    """Configure the app of the benchmark tasks to use the store at `url`, and return it."""
    from benchmarks.tasks import app

    app.settings = Settings.load(code={"url": url}, env={})
    return app


def wait_for(condition: Callable[[], object], seconds: float, every: float = 0.005) -> bool:
    """Poll until `condition()` is true. Return False if that takes longer than `seconds`."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        if condition():
            return True
        time.sleep(every)
    return False
