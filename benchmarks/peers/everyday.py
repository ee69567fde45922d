"""Compare Relet with PGQueuer, Celery and Dramatiq on everyday work: default settings, and jobs that arrive one by one.

A second table has real work: models, child processes and chunks. Celery and Dramatiq need the program `redis-server`.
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

from benchmarks.peers import real_work
from benchmarks.peers.deployment import BenchmarkFailed
from benchmarks.peers.environment import CACHE, Environment, NotInstalled, install_requirements
from benchmarks.peers.everyday_rig import RATE, Rig, Sample, log
from benchmarks.peers.redis_server import redis_version
from benchmarks.peers.report import caption, conditions, write
from benchmarks.peers.systems import Store, System
from tests.support.pages import FIGURES, between_marks
from tests.support.postgres import PostgresServer, PostgresUnavailable

TIME_LIMIT_FACTOR = 80
"""No round starts that would end later than this multiple of `--seconds`."""
TABLES = ("everyday", "real-work")
"""The names of the tables, which are also their marks in the manual."""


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
    head = caption("make bench-everyday", run_conditions)
    tables: dict[str, str] = {}
    if samples:
        rounds = run_conditions["rounds"] = str(min(map(len, samples.values())))
        tables["everyday"] = (
            f"{head} Each system was measured in {rounds} rounds.\n\n{_speed_table(samples)}\n\n{_durability_table(environment)}"
        )
    if figures:
        tables["real-work"] = f"{head}\n\n{real_work.tables(figures)}"
    print(*tables.values(), sep="\n\n")
    if args.json:
        by_name = {system.name: [sample._asdict() for sample in rounds] for system, rounds in samples.items()}
        write(args.json, json.dumps({"conditions": run_conditions, "samples": by_name, "real_work": figures}) + "\n")
    if args.write:
        for mark, text in tables.items():
            between_marks(FIGURES, text, mark)
    return 0


def _parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.peers.everyday", description=__doc__)
    parser.add_argument("--only", choices=TABLES, help="measure only this table")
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


def _measure_rounds(rig: Rig) -> dict[System, list[Sample]]:
    samples = {system: list[Sample]() for system in SIDES}
    began = time.monotonic()
    for done in range(rig.rounds):
        if done and (time.monotonic() - began) * (done + 1) / done > TIME_LIMIT_FACTOR * rig.seconds:
            log(f"no time for round {done + 1}")
            break
        for system in SIDES:
            log(f"round {done + 1} of {rig.rounds}: {system.title}")
            samples[system].append(rig.sample(system))
    return samples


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
