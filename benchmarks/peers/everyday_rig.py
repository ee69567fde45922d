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
from benchmarks.peers.environment import Environment
from benchmarks.peers.redis_server import redis_server
from benchmarks.peers.systems import System
from benchmarks.testbed import tree_cpu, wait_for
from tests.support.postgres import PostgresServer

RATE = 100
"""The jobs per second of the steady measurement."""
TIMEOUT_SECONDS = 60

log = partial(print, "#", file=sys.stderr, flush=True)


class Sample(NamedTuple):
    """The measurements of one system in one round."""

    enqueues_per_second: float
    backlog_per_second: float
    cpu_us: float
    """The processor time for a job, in the producer, the worker and the server together."""
    server_cpu_us: float
    start_ms: list[float]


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
                url, server_pid = stack.enter_context(redis_server(self.redis_program, Path(home)))
            yield stack.enter_context(deploy(system, self.environment, self.server, Path(home), url)), server_pid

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
        producer = deployment.start_client("stamps", str(sys.maxsize), str(1000 / RATE))
        pids = [pid for pid in (producer.pid, worker.pid, server_pid) if pid is not None]
        await_runs(deployment, backlog + RATE)
        # Runs are counted right after each reading, because a reading takes a while and jobs go on meanwhile.
        cpu_before = list(map(tree_cpu, pids))
        first = len(await_runs(deployment, 0))
        await_runs(deployment, first + int(RATE * seconds))
        cpu = [tree_cpu(pid) - before for pid, before in zip(pids, cpu_before, strict=True)]
        runs = await_runs(deployment, 0)[first:]
    finally:
        kill(worker)
    return Sample(
        enqueues_per_second=enqueued["count"] / enqueued["seconds"],
        backlog_per_second=(len(starts) - 1) / (starts[-1] - starts[0]),
        cpu_us=sum(cpu) / len(runs) * 1e6,
        server_cpu_us=cpu[-1] / len(runs) * 1e6 if server_pid else 0,
        start_ms=[(start - sent) * 1000 for start, sent in runs],
    )


def await_runs(deployment: Deployment, count: int) -> list[tuple[float, float]]:
    """Wait until this many jobs have started, and return the times at which each started and was enqueued."""
    file = deployment.testbed.home / "runs"
    if not wait_for(lambda: file.exists() and file.stat().st_size >= count * RUN_RECORD.size, TIMEOUT_SECONDS, 0.05):
        raise BenchmarkFailed(f"{deployment.system.title} did not run {count} jobs: {deployment.last_log_line()}")
    return list(RUN_RECORD.iter_unpack(file.read_bytes()))
