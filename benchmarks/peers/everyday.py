"""Compare Relet with PGQueuer, Celery and Dramatiq on everyday work: default settings, and jobs that arrive one by one.

A second table has real work: models, child processes and chunks. Celery and Dramatiq need the programs of Redis and
RabbitMQ.
"""

from __future__ import annotations

import argparse
import json
import shutil
import signal
import statistics
import sys
import time
from pathlib import Path

from benchmarks.peers import everyday_systems as systems
from benchmarks.peers import real_work
from benchmarks.peers.deployment import BenchmarkFailed
from benchmarks.peers.environment import CACHE, Environment, NotInstalled, install_requirements
from benchmarks.peers.everyday_rig import Rig, Sample, log
from benchmarks.peers.redis_server import redis_version
from benchmarks.peers.report import caption, conditions, write
from benchmarks.peers.systems import System
from tests.support.pages import add_tables_flag, save_tables
from tests.support.postgres import PostgresServer, PostgresUnavailable
from tests.support.rabbitmq import rabbitmq_version

TIME_LIMIT_FACTOR = 220
"""No round starts that would end later than this multiple of `--seconds`."""
TABLES = ("everyday", "real-work")
"""The names of the tables, which are also their marks in the manual."""


_SYNCED = "on disk when the enqueue returns"
_EVERY_SECOND = "on disk about a second later (`appendfsync everysec`)"
SIDES = {
    systems.RELET: (_SYNCED, "runs again"),
    systems.PGQUEUER: (_SYNCED, "runs again"),
    systems.CELERY: (_EVERY_SECOND, "is lost"),
    systems.CELERY_ON_RABBITMQ: ("confirmed by the broker when the enqueue returns", "is lost"),
    systems.DRAMATIQ: (_EVERY_SECOND, "runs again"),
    systems.RELET_ON_SQLITE: (_SYNCED, "runs again"),
}
"""Each system, with the durability of a new job and the fate of a job whose worker is killed."""
CELERY_VARIANTS = (
    systems.ADAPTED_CELERY,
    systems.HOSTED_CELERY,
    systems.LATE_HOSTED_CELERY,
    systems.DURABLE_CELERY,
    systems.CELERY_WITH_RESULTS,
    systems.ADAPTED_CELERY_WITH_RESULTS,
)


def main() -> int:
    """Install the peers, measure all systems, and print the tables."""
    args = _parse_args()
    # Exiting through SystemExit also stops the workers and the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    environment = Environment(Path(args.cache).resolve())
    log(f"installing missing packages into {environment.cache}")
    try:
        for requirements in ("requirements.txt", "requirements-everyday.txt"):
            install_requirements(environment, requirements)
        with PostgresServer.launch() as server:
            run_conditions = conditions(server, environment) | {"Redis": redis_version(args.redis)}
            rig = Rig(environment, server, args.redis, args.seconds, args.rounds)
            samples = _measure_rounds(rig) if args.only != "real-work" else {}
            figures = real_work.measure(rig) if args.only != "everyday" else {}
    except (NotInstalled, PostgresUnavailable, BenchmarkFailed) as error:
        log(f"nothing was written, because the comparison failed: {error}")
        return 1
    tables: dict[str, str] = {}
    if samples:
        run_conditions["RabbitMQ"] = rabbitmq_version()
        run_conditions["rounds"] = str(min(map(len, samples.values())))
        servers = "The servers were PostgreSQL {PostgreSQL}, Redis {Redis} and RabbitMQ {RabbitMQ}."
        tables["software"] = servers.format_map(run_conditions)
        tables["everyday"] = f"{_speed_table(samples)}\n\n{_durability_table(environment)}"
    if figures:
        tables["real-work"] = real_work.tables(figures)
    print(caption("make bench-everyday", run_conditions), *filter(None, map(tables.get, TABLES)), sep="\n\n")
    if args.json:
        by_name = {system.title: [sample._asdict() for sample in rounds] for system, rounds in samples.items()}
        write(args.json, json.dumps({"conditions": run_conditions, "samples": by_name, "real_work": figures}) + "\n")
    save_tables(args.tables, tables)
    return 0


def _parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.peers.everyday", description=__doc__)
    parser.add_argument("--only", choices=TABLES, help="measure only this table")
    parser.add_argument("--seconds", type=float, default=3, help="duration of each measurement (default: 3)")
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds (default: 3)")
    parser.add_argument("--redis", metavar="PROGRAM", default="redis-server", help="the Redis server's program")
    parser.add_argument("--json", metavar="FILE", help="write all samples to this file as JSON")
    add_tables_flag(parser)
    parser.add_argument("--cache", metavar="DIRECTORY", default=str(CACHE), help="directory to install the peers in")
    args = parser.parse_args()
    if args.rounds < 1 or args.seconds < 0.1:
        parser.error("--rounds must be at least 1, and --seconds at least 0.1")
    if shutil.which(args.redis) is None:
        parser.error(f"{args.redis} was not found. Install it (apt-get install redis-server), or name it with --redis.")
    if args.only != "real-work" and shutil.which("rabbitmq-server") is None:
        parser.error("rabbitmq-server was not found. `.ci/install-programs` installs it.")
    return args


def _measure_rounds(rig: Rig) -> dict[System, list[Sample]]:
    samples = {system: list[Sample]() for system in (*SIDES, *CELERY_VARIANTS)}
    began = time.monotonic()
    for done in range(rig.rounds):
        if done and (time.monotonic() - began) * (done + 1) / done > TIME_LIMIT_FACTOR * rig.seconds:
            log(f"no time for round {done + 1}")
            break
        for system, rounds in samples.items():
            log(f"round {done + 1} of {rig.rounds}: {system.title}")
            rounds.append(rig.sample(system))
    return samples


def _median(rounds: list[Sample], field: str) -> float:
    return statistics.median(getattr(sample, field) for sample in rounds)


def _start_percentiles(rounds: list[Sample]) -> list[float]:
    return statistics.quantiles([ms for sample in rounds for ms in sample.start_ms], n=100, method="inclusive")


def _speed_table(samples: dict[System, list[Sample]]) -> str:
    lines = [
        "| | processor µs a job | the server's part | single enqueues/s | backlog, jobs/s | start, ms | commits a job |",
        "|---|---|---|---|---|---|---|",
    ]
    for system, rounds in samples.items():
        fields = ("cpu_us", "server_cpu_us", "enqueues_per_second", "backlog_per_second")
        cells = " | ".join(f"{_median(rounds, field):,.0f}" for field in fields)
        starts = _start_percentiles(rounds)
        commits = f"{_median(rounds, 'commits'):.1f}" if system.store == "postgresql" else ""
        lines.append(f"| {system.title} | {cells} | {starts[49]:.1f} / {starts[98]:.1f} | {commits} |")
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
