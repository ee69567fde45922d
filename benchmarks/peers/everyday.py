"""Compare Relet with PGQueuer, Celery and Dramatiq on everyday work: default settings, and jobs that arrive one by one.

A run takes less than three minutes once the peers are installed. Celery and Dramatiq need the program `redis-server`.
"""

from __future__ import annotations

import argparse
import json
import shutil
import signal
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.peers.adapters.probe import RUN_RECORD, WARM_UP_JOBS
from benchmarks.peers.deployment import BenchmarkFailed, Deployment, deploy, kill
from benchmarks.peers.environment import CACHE, Environment, NotInstalled, install_requirements
from benchmarks.peers.redis_server import redis_server, redis_version
from benchmarks.peers.report import caption, conditions, write
from benchmarks.peers.systems import Store, System
from benchmarks.testbed import tree_cpu, wait_for
from tests.support.pages import FIGURES, between_marks
from tests.support.postgres import PostgresServer, PostgresUnavailable

RATE = 100
"""The jobs per second of the steady measurement."""
TIME_LIMIT_FACTOR = 80
"""No round starts that would end later than this multiple of `--seconds`."""
TIMEOUT_SECONDS = 60


def _system(project: str, title: str, store: Store, consumer: str = "") -> System:
    runtime = "relet" if project == "relet" else "python"
    adapter = f"everyday_{project}"
    return System(f"{project}-{store}", title, runtime, store, adapter, "", "", (project,), tuple(consumer.split()))


_SYNCED = "on disk when the enqueue returns"
_EVERY_SECOND = "on disk about a second later (`appendfsync everysec`)"
_RELET_WORKER = "relet worker -A everyday_relet"
SIDES = {
    _system("relet", "Relet, PostgreSQL", "postgresql", _RELET_WORKER): (_SYNCED, "runs again"),
    _system("pgqueuer", "PGQueuer", "postgresql"): (_SYNCED, "runs again"),
    _system("celery", "Celery, Redis", "redis", "celery -A everyday_celery worker"): (_EVERY_SECOND, "is lost"),
    _system("dramatiq", "Dramatiq, Redis", "redis", "dramatiq everyday_dramatiq"): (_EVERY_SECOND, "runs again"),
    _system("relet", "Relet, SQLite", "sqlite", _RELET_WORKER): (_SYNCED, "runs again"),
}
"""Each system, with the durability of a new job and the fate of a job whose worker is killed. The first is the baseline."""

_log = partial(print, "#", file=sys.stderr, flush=True)


class Sample(NamedTuple):
    """The measurements of one system in one round."""

    enqueues_per_second: float
    backlog_per_second: float
    cpu_us: float
    start_ms: list[float]


def main() -> int:
    """Install the peers, measure all systems, and print the tables."""
    args = _parse_args()
    # Exiting through SystemExit also stops the workers and the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    environment = Environment(Path(args.cache).resolve())
    _log(f"installing missing packages into {environment.cache}")
    try:
        for requirements in ("requirements.txt", "requirements-everyday.txt"):
            install_requirements(environment, requirements)
        with PostgresServer.launch() as server:
            run_conditions = conditions(server, environment) | {"Redis": redis_version(args.redis)}
            samples = _measure_rounds(args, environment, server)
    except (NotInstalled, PostgresUnavailable, BenchmarkFailed) as error:
        _log(f"nothing was written, because the comparison failed: {error}")
        return 1
    rounds = min(map(len, samples.values()))
    head = f"{caption('make bench-everyday', run_conditions)} Each system was measured in {rounds} rounds."
    run_conditions["rounds"] = str(rounds)
    text = f"{head}\n\n{_speed_table(samples)}\n\n{_durability_table(environment)}"
    print(text)
    if args.write:
        between_marks(FIGURES, text, "everyday")
    if args.json:
        by_name = {system.name: [sample._asdict() for sample in rounds] for system, rounds in samples.items()}
        write(args.json, json.dumps({"conditions": run_conditions, "samples": by_name}) + "\n")
    return 0


def _parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.peers.everyday", description=__doc__)
    parser.add_argument("--seconds", type=float, default=2, help="duration of each measurement (default: 2)")
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds (default: 3)")
    parser.add_argument("--redis", metavar="PROGRAM", default="redis-server", help="the Redis server's program")
    parser.add_argument("--json", metavar="FILE", help="write all samples to this file as JSON")
    parser.add_argument("--write", action="store_true", help="update the tables in docs/reference/figures.md")
    parser.add_argument("--cache", metavar="DIRECTORY", default=str(CACHE), help="directory to install the peers in")
    args = parser.parse_args()
    if args.rounds < 1 or args.seconds < 0.1:
        parser.error("--rounds must be at least 1, and --seconds at least 0.1")
    if shutil.which(args.redis) is None:
        parser.error(f"{args.redis} was not found. Install it (apt-get install redis-server), or name it with --redis.")
    return args


def _measure_rounds(
    args: argparse.Namespace, environment: Environment, server: PostgresServer
) -> dict[System, list[Sample]]:
    samples = {system: list[Sample]() for system in SIDES}
    began = time.monotonic()
    for done in range(args.rounds):
        if done and (time.monotonic() - began) * (done + 1) / done > TIME_LIMIT_FACTOR * args.seconds:
            _log(f"no time for round {done + 1}")
            break
        for system in SIDES:
            _log(f"round {done + 1} of {args.rounds}: {system.title}")
            with tempfile.TemporaryDirectory(prefix="relet-peers-") as home, ExitStack() as stack:
                url = ""
                server_pid = server.pid if system.store == "postgresql" else None
                if system.store == "redis":
                    url, server_pid = stack.enter_context(redis_server(args.redis, Path(home)))
                deployment = stack.enter_context(deploy(system, environment, server, Path(home), url))
                samples[system].append(_measure(deployment, server_pid, args.seconds))
    return samples


def _measure(deployment: Deployment, server_pid: int | None, seconds: float) -> Sample:
    """Enqueue a backlog one by one, let a worker run it, and then give that worker jobs at a steady rate."""
    enqueued = deployment.client("one", str(seconds * 0.75))
    backlog = int(enqueued["count"]) + WARM_UP_JOBS
    worker = deployment.worker()
    try:
        # The first fifth is not timed, because some workers are still starting their processes then.
        starts = sorted(start for start, _ in _await_runs(deployment, backlog))[backlog // 5 :]
        producer = deployment.start_client("stamps", str(sys.maxsize), str(1000 / RATE))
        pids = [pid for pid in (producer.pid, worker.pid, server_pid) if pid is not None]
        _await_runs(deployment, backlog + RATE)
        # Runs are counted right after each reading, because a reading takes a while and jobs go on meanwhile.
        cpu_before = sum(map(tree_cpu, pids))
        first = len(_await_runs(deployment, 0))
        _await_runs(deployment, first + int(RATE * seconds))
        cpu = sum(map(tree_cpu, pids)) - cpu_before
        runs = _await_runs(deployment, 0)[first:]
    finally:
        kill(worker)
    return Sample(
        enqueues_per_second=enqueued["count"] / enqueued["seconds"],
        backlog_per_second=(len(starts) - 1) / (starts[-1] - starts[0]),
        cpu_us=cpu / len(runs) * 1e6,
        start_ms=[(start - sent) * 1000 for start, sent in runs],
    )


def _await_runs(deployment: Deployment, count: int) -> list[tuple[float, float]]:
    """Wait until this many jobs have started, and return the times at which each started and was enqueued."""
    file = deployment.testbed.home / "runs"
    if not wait_for(lambda: file.exists() and file.stat().st_size >= count * RUN_RECORD.size, TIMEOUT_SECONDS, 0.05):
        raise BenchmarkFailed(f"{deployment.system.title} did not run {count} jobs: {deployment.last_log_line()}")
    return list(RUN_RECORD.iter_unpack(file.read_bytes()))


def _speed_table(samples: dict[System, list[Sample]]) -> str:
    lines = [
        f"| | processor µs a job at {RATE} jobs/s | single enqueues/s | backlog, jobs/s | start at {RATE} jobs/s, ms |",
        "|---|---|---|---|---|",
    ]
    baseline = next(iter(samples.values()))
    for system, rounds in samples.items():
        cells = [system.title]
        for field in ("cpu_us", "enqueues_per_second", "backlog_per_second"):
            value, base = (statistics.median(getattr(sample, field) for sample in side) for side in (rounds, baseline))
            cells.append(f"{value:,.0f}" + ("" if rounds is baseline else f" ({value / base:.2f})"))
        starts = statistics.quantiles([ms for sample in rounds for ms in sample.start_ms], n=100, method="inclusive")
        lines.append(f"| {' | '.join(cells)} | {starts[49]:.1f} / {starts[98]:.1f} |")
    return "\n".join(lines)


def _durability_table(environment: Environment) -> str:
    lines = ["| | version | a new job is | after `kill -9` of its worker, a running job |", "|---|---|---|---|"]
    for system, (new_job, killed_job) in SIDES.items():
        lines.append(
            f"| {system.title} | {environment.version(system, system.packages[0])} | {new_job} | {killed_job} |"
        )
    return "\n".join(lines)


if __name__ == "__main__":
    raise SystemExit(main())
