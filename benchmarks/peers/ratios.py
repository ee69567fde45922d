"""Measure what a Celery task costs on Relet, and whether a job's cost stays flat as an application grows.

Each row is the ratio of two measurements, which take turns in every round. The run needs the program `redis-server`.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import statistics
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.peers import everyday_systems as systems
from benchmarks.peers.adapters.probe import WARM_UP_JOBS
from benchmarks.peers.deployment import BenchmarkFailed, Deployment, kill
from benchmarks.peers.environment import CACHE, Environment, NotInstalled, install_requirements
from benchmarks.peers.everyday_rig import TIMEOUT_SECONDS, Rig, await_runs, log, measure_steady
from benchmarks.peers.redis_server import redis_version
from benchmarks.peers.report import caption, conditions, write
from benchmarks.peers.systems import System
from benchmarks.testbed import tree_cpu, wait_for
from tests.support.pages import add_tables_flag, save_tables
from tests.support.postgres import PostgresServer, PostgresUnavailable

SLOW_RATE = 20
"""The jobs per second at which workers are idle between jobs."""
PAUSE_MS = 25
"""The pause between two timed calls, which is long enough for a worker to fall asleep."""
_SESSIONS = "select count(*) from relet.session where ended_at is null"

Figures = dict[str, float]


class Running(NamedTuple):
    """A system whose workers have started."""

    deployment: Deployment
    worker_pids: list[int]
    server_pid: int | None


class Side(NamedTuple):
    """What is measured on one side of a ratio."""

    system: System
    workers: int = 1
    is_flow_peer: bool = False
    """True for a library of `requirements-flows.txt`, which has its own virtual environment."""


class Row(NamedTuple):
    """The ratio of one of the figures that `measure` returns."""

    title: str
    figure: str
    measure: Callable[[Running, float], Figures]
    measured: Side
    baseline: Side
    periods: int = 1
    """How many times `--seconds` a measurement lasts. A percentile or a difference needs longer than a mean."""


class Pair(NamedTuple):
    """The figures of a row's two sides in one round."""

    measured: Figures
    baseline: Figures


def _steady(running: Running, seconds: float) -> Figures:
    steady = measure_steady(running.deployment, running.worker_pids[0], running.server_pid, seconds)
    return {
        "µs": steady.cpu_us,
        "producer µs": steady.producer_cpu_us,
        "worker µs": steady.worker_cpu_us,
        "server µs": steady.server_cpu_us,
        "commits": steady.commits,
        "ms": statistics.quantiles(steady.start_ms, n=100, method="inclusive")[98],
    }


def _enqueues(running: Running, seconds: float) -> Figures:
    return _time_calls(running, "calls", seconds)


def _gets(running: Running, seconds: float) -> Figures:
    return _time_calls(running, "gets", seconds)


def _time_calls(running: Running, command: str, seconds: float) -> Figures:
    count = max(2, int(seconds * 500 / PAUSE_MS))
    return {"ms": running.deployment.client(command, str(count), str(PAUSE_MS))["seconds"] * 1000}


def _enqueue_rate(running: Running, seconds: float) -> Figures:
    enqueued = running.deployment.client("one", str(seconds))
    return {"jobs/s": enqueued["count"] / enqueued["seconds"]}


def _backlog(running: Running, seconds: float, *, jobs_per_second: int = 1200) -> Figures:
    """Return the rate of starts in a backlog that has built up while the workers were frozen, without its first fifth."""
    count = int(jobs_per_second * seconds)
    earlier = len(await_runs(running.deployment, 0))
    with _frozen(running):
        running.deployment.client("stamps", str(count), "0")
    starts = sorted(start for start, _ in await_runs(running.deployment, earlier + count)[earlier:])[count // 5 :]
    return {"jobs/s": (len(starts) - 1) / (starts[-1] - starts[0])}


def _group(running: Running, seconds: float, *, jobs_per_second: int) -> Figures:
    """Return the rate at which a group is sent. If there are workers, the time includes `get()`."""
    wait = "get" if running.worker_pids else "no"
    sent = running.deployment.client("group", str(int(jobs_per_second * seconds)), wait)
    return {"jobs/s": sent["count"] / sent["seconds"]}


def _slow_stream(running: Running, seconds: float) -> Figures:
    """Return a job's processor time in the workers and the server, without what they use while there are no jobs."""
    deployment = running.deployment
    pids = [pid for pid in (*running.worker_pids, running.server_pid) if pid]

    def cpu_per_second() -> float:
        began = time.monotonic()
        before = sum(map(tree_cpu, pids))
        time.sleep(seconds)
        ended = time.monotonic()
        return (sum(map(tree_cpu, pids)) - before) / (ended - began)

    earlier = len(await_runs(deployment, 0))
    producer = deployment.start_client("stamps", str(sys.maxsize), str(1000 / SLOW_RATE))
    await_runs(deployment, earlier + SLOW_RATE)
    busy = cpu_per_second()
    kill(producer)
    time.sleep(min(1, seconds))  # A worker that has just had a job polls more often.
    idle = cpu_per_second()
    return {"µs": (busy - idle) / SLOW_RATE * 1e6, "idle µs a second": idle * 1e6}


ROWS = {
    "celery": Row(
        "processor time of a Celery task under `relet worker`, against Celery on Redis",
        "µs",
        _steady,
        Side(systems.ADAPTED_CELERY),
        Side(systems.CELERY),
    ),
    "hosted": Row(
        "processor time of a Celery task under `celery worker`, against Celery on Redis",
        "µs",
        _steady,
        Side(systems.HOSTED_CELERY),
        Side(systems.CELERY),
    ),
    "results": Row(
        "processor time of a Celery task with a result under `relet worker`, against Celery on Redis",
        "µs",
        _steady,
        Side(systems.ADAPTED_CELERY_WITH_RESULTS),
        Side(systems.CELERY_WITH_RESULTS),
    ),
    "get": Row(
        "time from `delay()` to the return of `get()`, against Celery on Redis",
        "ms",
        _gets,
        Side(systems.ADAPTED_CELERY_WITH_RESULTS),
        Side(systems.CELERY_WITH_RESULTS),
    ),
    **{
        f"backlog-{count}": Row(
            f"rate of a backlog under `celery worker -c {count}`, against Celery on Redis",
            "jobs/s",
            partial(_backlog, jobs_per_second=800),
            Side(systems.with_children(systems.HOSTED_CELERY, count)),
            Side(systems.with_children(systems.CELERY, count)),
        )
        for count in (2, 16)
    },
    "backlog-late": Row(
        "rate of a backlog with `acks_late` under `celery worker -c 2`, against Celery on Redis with its defaults",
        "jobs/s",
        partial(_backlog, jobs_per_second=800),
        Side(systems.with_children(systems.LATE_HOSTED_CELERY, 2)),
        Side(systems.with_children(systems.CELERY, 2)),
    ),
    "group-send": Row(
        "rate of sending a Celery group, against Celery on Redis",
        "jobs/s",
        partial(_group, jobs_per_second=2000),
        Side(systems.HOSTED_CELERY_WITH_RESULTS, workers=0),
        Side(systems.CELERY_WITH_RESULTS, workers=0),
    ),
    "group-get": Row(
        "rate of a group with `get()` under `celery worker -c 8`, against Celery on Redis",
        "jobs/s",
        partial(_group, jobs_per_second=400),
        Side(systems.with_children(systems.HOSTED_CELERY_WITH_RESULTS, 8)),
        Side(systems.with_children(systems.CELERY_WITH_RESULTS, 8)),
    ),
    "group-far": Row(
        "the same with both servers 1 ms away",
        "jobs/s",
        partial(_group, jobs_per_second=200),
        Side(systems.with_children(systems.HOSTED_CELERY_WITH_RESULTS, 8, round_trip_ms=1)),
        Side(systems.with_children(systems.CELERY_WITH_RESULTS, 8, round_trip_ms=1)),
    ),
    "names": Row(
        "time of an enqueue with 3,000 task names, against 3",
        "ms",
        _enqueues,
        Side(systems.grown(names=3000), workers=4),
        Side(systems.grown(names=3), workers=4),
    ),
    "workers": Row(
        "processor time of a job with 50 idle workers, against one",
        "µs",
        _slow_stream,
        Side(systems.RELET, workers=50),
        Side(systems.RELET),
        periods=4,
    ),
    "queues": Row(
        "99th percentile of the start with 500 queues, against one",
        "ms",
        _steady,
        Side(systems.grown(queues=500)),
        Side(systems.grown(queues=1)),
        periods=4,
    ),
    "native": Row(
        "processor time of a native job, against Dramatiq on Redis",
        "µs",
        _steady,
        Side(systems.RELET),
        Side(systems.DRAMATIQ),
    ),
    "enqueues": Row(
        "rate of single enqueues, against PGQueuer",
        "jobs/s",
        _enqueue_rate,
        Side(systems.RELET, workers=0),
        Side(systems.PGQUEUER, workers=0),
    ),
    "slots-dramatiq": Row(
        "rate of a native backlog with `slots=32`, against Dramatiq on Redis with 32 threads",
        "jobs/s",
        _backlog,
        Side(systems.RELET_32),
        Side(systems.DRAMATIQ_32),
    ),
    "slots-pgqueuer": Row(
        "rate of a native backlog with `slots=32`, against PGQueuer with 32 tasks",
        "jobs/s",
        _backlog,
        Side(systems.RELET_32),
        Side(systems.PGQUEUER_32),
    ),
    "atomic": Row(
        "rate of a backlog of atomic tasks with a SQLAlchemy write, against DBOS",
        "jobs/s",
        partial(_backlog, jobs_per_second=160),
        Side(systems.ATOMIC_RELET),
        Side(systems.ATOMIC_DBOS, is_flow_peer=True),
    ),
    "release": Row(
        "processor time of a native job, against Relet 0.3.0",
        "µs",
        _steady,
        Side(systems.RELET),
        Side(systems.RELET_0_3),
    ),
}
EVERYDAY_ROWS = ("celery", "hosted", "results", "backlog-2", "backlog-late", "native", "enqueues")
"""The rows whose figures the manual takes from `everyday.py`."""
DEFAULT_ROWS = [name for name in ROWS if name not in {*EVERYDAY_ROWS, "release"}]
"""The rows of the manual, which gives each figure once, and describes only the current version."""


def main() -> int:
    """Install the peers, measure the chosen rows, and print their table."""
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
            samples = {name: _measure_row(rig, ROWS[name]) for name in args.rows or DEFAULT_ROWS}
    except (NotInstalled, PostgresUnavailable, BenchmarkFailed) as error:
        log(f"nothing was written, because the comparison failed: {error}")
        return 1
    table = _table(samples)
    print(caption("make bench-ratios", run_conditions), table, sep="\n\n")
    if args.json:
        by_name = {name: [pair._asdict() for pair in pairs] for name, pairs in samples.items()}
        write(args.json, json.dumps({"conditions": run_conditions, "samples": by_name}) + "\n")
    save_tables(args.tables, {"ratios": table})
    return 0


def _parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.peers.ratios", description=__doc__)
    parser.add_argument("--rows", nargs="+", choices=ROWS, help="measure only these rows")
    parser.add_argument("--seconds", type=float, default=2.5, help="duration of each measurement (default: 2.5)")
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
    return args


def _measure_row(rig: Rig, row: Row) -> list[Pair]:
    """Start both sides once, because 50 workers are slow to start. Each is frozen while the other is measured."""
    pairs: list[Pair] = []
    with _started(rig, row.baseline) as baseline, _started(rig, row.measured) as measured:
        for number in range(1, rig.rounds + 1):
            with _frozen(measured):
                baseline_figures = row.measure(baseline, row.periods * rig.seconds)
            with _frozen(baseline):
                pairs.append(Pair(row.measure(measured, row.periods * rig.seconds), baseline_figures))
            log(f"round {number} of {rig.rounds}: {row.title}")
            for side, figures in pairs[-1]._asdict().items():
                log(f"  {side}: {', '.join(f'{value:,.1f} {name}' for name, value in figures.items())}")
    return pairs


@contextmanager
def _frozen(running: Running) -> Iterator[None]:
    for pid in running.worker_pids:
        os.killpg(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in running.worker_pids:
            os.killpg(pid, signal.SIGCONT)


@contextmanager
def _started(rig: Rig, side: Side) -> Iterator[Running]:
    """Start the workers on a new store, and let them run their first jobs."""
    if side.is_flow_peer:
        rig = replace(rig, environment=Environment(rig.environment.cache / "flows"))
        install_requirements(rig.environment, "requirements-flows.txt")
    with rig.deploy(side.system) as (deployment, server_pid):
        workers = [deployment.worker() for _ in range(side.workers)]
        try:
            if side.workers > 1 and not wait_for(
                lambda: deployment.query(_SESSIONS) >= side.workers, 3 * TIMEOUT_SECONDS, 0.2
            ):
                raise BenchmarkFailed(f"{side.workers} workers did not start: {deployment.last_log_line()}")
            deployment.client("stamps", str(WARM_UP_JOBS), "0")
            if workers:
                await_runs(deployment, WARM_UP_JOBS)
            yield Running(deployment, [worker.pid for worker in workers], server_pid)
        finally:
            for worker in workers:
                kill(worker)


def _table(samples: Mapping[str, Sequence[Pair]]) -> str:
    lines = ["| | measured | baseline | ratio | its range | commits a job |", "|---|---|---|---|---|---|"]
    for name, pairs in samples.items():
        title, figure, *_ = ROWS[name]
        medians = (statistics.median(figures[figure] for figures in side) for side in zip(*pairs, strict=True))
        values = " | ".join(f"{median:,.{1 if figure == 'ms' else 0}f} {figure}" for median in medians)
        ratios = [pair.measured[figure] / pair.baseline[figure] for pair in pairs]
        ratio = f"{statistics.median(ratios):.2f} | {min(ratios):.2f} to {max(ratios):.2f}"
        commits = statistics.median(pair.measured.get("commits", 0) for pair in pairs)
        lines.append(f"| {title} | {values} | {ratio} | {f'{commits:.1f}' if commits else ''} |")
    return "\n".join(lines)


if __name__ == "__main__":
    raise SystemExit(main())
