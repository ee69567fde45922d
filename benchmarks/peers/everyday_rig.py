"""The servers and measurements that the tables of the everyday benchmark share."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.peers.adapters.probe import RUN_RECORD, WARM_UP_JOBS
from benchmarks.peers.deployment import BenchmarkFailed, Deployment, deploy, kill
from benchmarks.peers.distance import distant
from benchmarks.peers.environment import Environment
from benchmarks.peers.redis_server import redis_server
from benchmarks.peers.systems import System
from benchmarks.testbed import tree_cpu, wait_for
from tests.support.postgres import PostgresServer
from tests.support.rabbitmq import RabbitServer

RATE = 100
"""The jobs per second of the steady measurement."""
TIMEOUT_SECONDS = 60
_COMMITS = "select pg_snapshot_xmax(pg_current_snapshot())::text"

log = partial(print, "#", file=sys.stderr, flush=True)


class Sample(NamedTuple):
    """The measurements of one system in one round."""

    enqueues_per_second: float
    backlog_per_second: float
    cpu_us: float
    """The processor time for a job, in the producer, the worker and the server together."""
    server_cpu_us: float
    commits: float
    start_ms: list[float]


class Steady(NamedTuple):
    """What one job costs while jobs arrive at a steady rate."""

    producer_cpu_us: float
    worker_cpu_us: float
    server_cpu_us: float
    commits: float
    """The transactions that write or lock a row, on PostgreSQL. It is 0 for other stores."""
    start_ms: list[float]

    @property
    def cpu_us(self) -> float:
        """The processor time in the producer, the worker and the server together."""
        return self.producer_cpu_us + self.worker_cpu_us + self.server_cpu_us


@dataclass(frozen=True)
class Rig:
    """The installed systems, their servers, and how long and how often to measure."""

    environment: Environment
    server: PostgresServer
    redis_program: str
    seconds: float
    rounds: int

    @contextmanager
    def deploy(self, system: System) -> Iterator[tuple[Deployment, int | None]]:
        """Give a system an empty store. Yield the deployment, and the pid of the store's server if it has one."""
        with tempfile.TemporaryDirectory(prefix="relet-peers-") as home, ExitStack() as stack:
            url = ""
            server_pid = self.server.pid if system.store == "postgresql" else None
            if system.store == "redis":
                url, server_pid = stack.enter_context(
                    redis_server(self.redis_program, Path(home), *system.server_flags)
                )
            elif system.store == "rabbitmq":
                rabbitmq = stack.enter_context(RabbitServer(Path(home)))
                url, server_pid = rabbitmq.url, rabbitmq.process.pid
            deployment = stack.enter_context(deploy(system, self.environment, self.server, Path(home), url))
            if system.round_trip_ms:
                deployment.url = stack.enter_context(distant(deployment.url, system.round_trip_ms))
            yield deployment, server_pid

    def sample(self, system: System) -> Sample:
        """Measure one round of a system on a new store."""
        with self.deploy(system) as (deployment, server_pid):
            return _measure(deployment, server_pid, self.seconds)


def _measure(deployment: Deployment, server_pid: int | None, seconds: float) -> Sample:
    """Enqueue a backlog one by one, let a worker run it, and then give that worker jobs at a steady rate."""
    enqueued = deployment.client("one", str(seconds * 0.75))
    backlog = int(enqueued["count"]) + WARM_UP_JOBS
    worker = deployment.worker()
    try:
        # The first fifth is not timed, because some workers are still starting their processes then.
        starts = sorted(start for start, _ in await_runs(deployment, backlog))[backlog // 5 :]
        steady = measure_steady(deployment, worker.pid, server_pid, seconds)
    finally:
        kill(worker)
    return Sample(
        enqueues_per_second=enqueued["count"] / enqueued["seconds"],
        backlog_per_second=(len(starts) - 1) / (starts[-1] - starts[0]),
        cpu_us=steady.cpu_us,
        server_cpu_us=steady.server_cpu_us,
        commits=steady.commits,
        start_ms=steady.start_ms,
    )


def measure_steady(deployment: Deployment, worker_pid: int, server_pid: int | None, seconds: float) -> Steady:
    """Give a worker that has run its first jobs `RATE` more a second, and measure them after one second."""
    earlier = len(await_runs(deployment, 0))
    producer = deployment.start_client("stamps", str(sys.maxsize), str(1000 / RATE))
    pids = (producer.pid, worker_pid, server_pid)

    def read_counters() -> list[float]:
        cpu_us = [tree_cpu(pid) * 1e6 if pid else 0 for pid in pids]
        return [*cpu_us, deployment.query(_COMMITS) if deployment.system.store == "postgresql" else 0]

    await_runs(deployment, earlier + RATE)
    # Runs are counted right after each reading, because a reading takes a while and jobs go on meanwhile.
    before = read_counters()
    first = len(await_runs(deployment, 0))
    await_runs(deployment, first + int(RATE * seconds))
    after = read_counters()
    runs = await_runs(deployment, 0)[first:]
    kill(producer)
    if (late_seconds := runs[-1][0] - runs[-1][1]) > seconds / 5:
        log(
            f"{deployment.system.title} fell {late_seconds:.1f} s behind, so its figures are wrong. Is the machine busy?"
        )
    producer_us, worker_us, server_us, commits = ((b - a) / len(runs) for a, b in zip(before, after, strict=True))
    return Steady(producer_us, worker_us, server_us, commits, [(start - sent) * 1000 for start, sent in runs])


def await_runs(deployment: Deployment, count: int) -> list[tuple[float, float]]:
    """Wait until this many jobs have started, and return the times at which each started and was enqueued."""
    file = deployment.testbed.home / "runs"
    if not wait_for(lambda: file.exists() and file.stat().st_size >= count * RUN_RECORD.size, TIMEOUT_SECONDS, 0.05):
        raise BenchmarkFailed(f"{deployment.system.title} did not run {count} jobs: {deployment.last_log_line()}")
    return list(RUN_RECORD.iter_unpack(file.read_bytes()))
