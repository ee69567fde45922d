"""Run one of the compared job queues on a fresh store for the duration of one measurement."""

from __future__ import annotations

import json
import os
import shutil
import signal
import sqlite3
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg

from benchmarks.peers.environment import ADAPTERS, Environment
from benchmarks.peers.systems import System
from benchmarks.tasks import RUN_COUNTER
from benchmarks.testbed import Testbed
from tests.support.postgres import PostgresServer

CLIENT_SECONDS = 180
"""The timeout of one adapter command, in seconds."""


class BenchmarkFailed(Exception):
    """A compared system did not complete a benchmark step. The message gives the details."""


@dataclass
class Deployment:
    """One compared system with its store, clients and workers.

    The testbed tracks their processes and their run counters.
    """

    system: System
    environment: Environment
    testbed: Testbed
    url: str = ""

    def client(self, *args: str) -> dict[str, float]:
        """Run one adapter command and return its JSON output. Raises BenchmarkFailed if it fails or times out."""
        command = self.environment.command(self.system, *args)
        process = self._start(command, "client", subprocess.PIPE)
        try:
            output, _ = process.communicate(timeout=CLIENT_SECONDS)
        except subprocess.TimeoutExpired as timeout:
            raise BenchmarkFailed(f"{args[0]} took more than {CLIENT_SECONDS} s") from timeout
        if process.returncode:
            raise BenchmarkFailed(f"{args[0]} failed: {self.last_log_line('client')}")
        lines = output.decode().strip().splitlines()
        return json.loads(lines[-1]) if lines else {}

    def worker(self) -> subprocess.Popen[bytes]:
        """Start one worker process in the way that its project recommends."""
        if self.system.runtime == "relet" and not self.system.consumer:
            return self.testbed.worker(self.url, slots=1000, turn_size=500)
        return self._start(self.environment.worker(self.system), "worker")

    def trickle(self, every_ms: int) -> subprocess.Popen[bytes]:
        """Start a process that enqueues a no-op job every `every_ms` milliseconds."""
        return self.start_client("trickle", str(every_ms))

    def start_client(self, *args: str) -> subprocess.Popen[bytes]:
        """Start an adapter command without waiting for it."""
        return self._start(self.environment.command(self.system, *args), args[0])

    @contextmanager
    def unfinished_check(self) -> Iterator[Callable[[], bool]]:
        """Yield a function that queries the system's store for whether any job is left to run or to settle.

        The tables are analyzed first, for every system alike. Autovacuum would do that only a minute after a bulk
        enqueue.
        """
        with closing(self._connect()) as store:
            store.execute("analyze")
            yield lambda: bool(store.execute(self.system.unfinished).fetchone()[0])

    def query(self, sql: str) -> int:
        """Return the number that a query finds in the system's SQL store."""
        with closing(self._connect()) as store:
            return int(store.execute(sql).fetchone()[0])

    # This returns a sqlite3 or a psycopg connection. Only the methods that both have are used.
    def _connect(self) -> Any:
        if self.system.store == "sqlite":
            return sqlite3.connect(self.url.removeprefix("sqlite:///"), timeout=10, isolation_level=None)
        return psycopg.connect(self.url, autocommit=True)

    def active_worker_pids(self) -> set[int]:
        """Return the ids of the processes that have run at least one job."""
        texts = {int(slot.stem): slot.read_bytes() for slot in self.testbed.home.glob("*.slot")}
        return {pid for pid, text in texts.items() if len(text) == RUN_COUNTER.size and RUN_COUNTER.unpack(text)[0]}

    def latencies_ms(self) -> list[float]:
        """Return the start latencies that jobs have recorded, in milliseconds."""
        return [seconds * 1000 for seconds in self._read_numbers("latencies")]

    def held_job_starts(self) -> list[float]:
        """Return the start times of the runs of the recovery test's job, whose first worker is killed."""
        return self._read_numbers("held")

    def _read_numbers(self, name: str) -> list[float]:
        file = self.testbed.home / name
        return [float(line) for line in file.read_text().split()] if file.exists() else []

    def last_log_line(self, log_prefix: str = "worker") -> str:
        """Return the last line that a worker or client logged, for use in an error message."""
        texts = [
            log.read_text(errors="replace").strip() for log in sorted(self.testbed.home.glob(f"{log_prefix}*.log"))
        ]
        return next((text.splitlines()[-1][:300] for text in reversed(texts) if text), "(empty log)")

    def _start(self, command: list[str], name: str, output: int | None = None) -> subprocess.Popen[bytes]:
        testbed = self.testbed
        with (testbed.home / f"{name}{len(testbed.workers):03}.log").open("wb") as log:
            process = subprocess.Popen(
                command,
                env=self._child_environment(),
                cwd=testbed.home,
                stdout=output or log,
                stderr=log,
                start_new_session=True,
            )
        testbed.workers.append(process)
        return process

    def _child_environment(self) -> dict[str, str]:
        """Return the environment for a child process, without inherited variables that could configure a system."""
        inherited = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("RELET_", "PG", "PYTHON", "NODE_", "CELERY_", "dramatiq_"))
        }
        paths = [ADAPTERS] if self.system.runtime != "relet" else [ADAPTERS, Path(__file__).parents[2]]
        if self.system.commit:
            paths.append(self.environment.sources(self.system.commit))
        return inherited | {
            **{name: value.format(url=self.url) for name, value in self.system.variables},
            "BENCH_DIR": str(self.testbed.home),
            "BENCH_URL": self.url,
            # A killed worker leaves its lock file, which every later worker would check each second.
            "RELET_LOCK_DIR": str(self.testbed.home / "locks"),
            "PYTHONPATH": os.pathsep.join(map(str, paths)),
        }


@contextmanager
def deploy(
    system: System, environment: Environment, server: PostgresServer | None, parent_dir: Path, url: str = ""
) -> Iterator[Deployment]:
    """Provide a system with an empty store, its tables and its own directory.

    `url` names an empty store that needs no tables, such as Redis. Raises BenchmarkFailed if the setup fails.
    """
    home = Path(tempfile.mkdtemp(prefix=f"{system.name}-", dir=parent_dir))
    database = ""
    deployment = Deployment(system, environment, Testbed(system.store, home, server))
    try:
        if url:
            deployment.url = url
        elif server is None or system.store == "sqlite":
            deployment.url = f"sqlite:///{home / 'jobs.db'}"
            deployment.client("install")
        else:
            database = server.create_database(
                server.template(system.name.replace("-", "_"), _template_builder(deployment))
            )
            deployment.url = server.url(database)
        yield deployment
    finally:
        deployment.testbed.close()
        if server is not None and database:
            server.drop_database(database)
        shutil.rmtree(home, ignore_errors=True)


def _template_builder(deployment: Deployment) -> Callable[[str], None]:
    """Return a function that creates the system's tables in the template database from which its stores are copied."""

    def build(url: str) -> None:
        deployment.url = url
        deployment.client("install")

    return build


def kill(process: subprocess.Popen[bytes]) -> None:
    """Send SIGKILL to a worker and all processes that it has started, and wait for the worker to exit."""
    os.killpg(process.pid, signal.SIGKILL)
    process.wait()
