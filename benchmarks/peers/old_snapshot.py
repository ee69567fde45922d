"""Measure what a job costs while another transaction keeps its snapshot, and so holds back vacuum.

The costs are the buffers that pg_stat_statements counts, so they hardly depend on the speed of the machine.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import psycopg

from benchmarks.peers import everyday_systems as systems
from benchmarks.peers.deployment import BenchmarkFailed, Deployment, deploy
from benchmarks.peers.environment import CACHE, Environment, NotInstalled, install_requirements
from benchmarks.peers.everyday_rig import await_runs, log
from benchmarks.peers.report import caption, conditions
from benchmarks.peers.systems import System
from tests.support.pages import FIGURES, add_tables_flag, between_marks, save_tables
from tests.support.postgres import PostgresServer, PostgresUnavailable

MARK = "old-snapshot"
WORKERS = 2
PRODUCER_ROLE = "producer"
"""The producer has a role of its own, by which its statements are told from the workers'."""

_RELET = replace(
    systems.RELET, title="Relet", adapter="snapshot_relet", consumer=("relet", "worker", "-A", "snapshot_relet")
)
SYSTEMS = {
    "relet": _RELET,
    "pgqueuer": replace(systems.PGQUEUER, adapter="snapshot_pgqueuer"),
    "release": replace(_RELET, name="relet-0-8", title="Relet 0.8.0", commit="7f2f6f67"),
}
_BUFFERS = """
select sum(buffers) filter (where is_producer), sum(buffers) filter (where not is_producer),
       sum(buffers) filter (where is_check) / sum(calls) filter (where is_check)
from (select shared_blks_hit + shared_blks_read as buffers, calls, userid = %s::regrole as is_producer,
             query like 'with soon as%%' as is_check
      from pg_stat_statements s join pg_database d on d.oid = s.dbid where d.datname = %s) statement"""


class Load(NamedTuple):
    """The jobs of one measurement. They come in windows, and the costs are the means of a window."""

    window: int = 2000
    windows: int = 20
    every_ms: float = 5


class Cost(NamedTuple):
    """The buffers that one window has needed."""

    enqueue: float
    workers: float
    """All statements of the workers, for one job."""
    check: float | None
    """One of Relet's checks for pending maintenance work."""


def main() -> int:
    """Measure the systems one after the other, and print their table."""
    args = _parse_args()
    # Exiting through SystemExit also stops the workers and the server.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    environment = Environment(CACHE)
    load = Load(windows=args.jobs // Load().window)
    try:
        with counting_server() as server:
            if "pgqueuer" in args.systems:
                install_requirements(environment, "requirements.txt")
            run_conditions = conditions(server, environment)
            costs = {name: list(measure(SYSTEMS[name], environment, server, load)) for name in args.systems}
    except (NotInstalled, PostgresUnavailable, BenchmarkFailed) as error:
        log(f"nothing was written, because the comparison failed: {error}")
        return 1
    table = format_table(costs, load)
    print(captioned := f"{table}\n\n{caption('make bench-snapshot', run_conditions)}")
    save_tables(args.tables, {MARK: table})
    if args.write:
        between_marks(FIGURES, captioned, MARK)
    return 0


def _parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.peers.old_snapshot", description=__doc__)
    parser.add_argument(
        "--systems", nargs="+", choices=SYSTEMS, default=["relet", "pgqueuer"], help="(default: relet pgqueuer)"
    )
    parser.add_argument("--jobs", type=int, default=40_000, help="jobs beside the open transaction (default: 40000)")
    parser.add_argument("--write", action="store_true", help="write the table into the manual's page of benchmarks")
    add_tables_flag(parser)
    args = parser.parse_args()
    if args.jobs < 2 * Load().window:
        parser.error(f"--jobs must be at least {2 * Load().window}")
    return args


def counting_server() -> PostgresServer:
    """Start a server that counts the buffers of each statement. Raises PostgresUnavailable."""
    server = PostgresServer.launch(settings={"shared_preload_libraries": "pg_stat_statements"})
    with psycopg.connect(server.admin_url) as admin:
        admin.execute(f"create extension pg_stat_statements; create role {PRODUCER_ROLE} login superuser")
    return server


def measure(system: System, environment: Environment, server: PostgresServer, load: Load) -> Iterator[Cost]:
    """Yield the cost of a window without an open transaction, and then that of each window beside one."""
    with (
        tempfile.TemporaryDirectory(prefix="relet-peers-") as home,
        deploy(system, environment, server, Path(home)) as deployment,
    ):
        for _ in range(WORKERS):
            deployment.worker()
        _run_window(deployment, server, load)  # The workers start meanwhile.
        yield _run_window(deployment, server, load)
        with psycopg.connect(deployment.url) as report:
            report.execute("set transaction isolation level repeatable read; select 1")
            for number in range(1, load.windows + 1):
                yield (cost := _run_window(deployment, server, load))
                log(f"{system.title}: {number * load.window:,} jobs: an enqueue reads {cost.enqueue:.0f} buffers")


def _run_window(deployment: Deployment, server: PostgresServer, load: Load) -> Cost:
    producer = replace(deployment, url=f"postgresql://{PRODUCER_ROLE}@{deployment.url.partition('@')[2]}")
    runs_file = deployment.testbed.home / "runs"
    earlier = len(await_runs(deployment, 0)) if runs_file.exists() else 0
    with psycopg.connect(server.admin_url, autocommit=True) as admin:
        admin.execute("select pg_stat_statements_reset()")
        producer.client("bursts", str(load.window), str(load.every_ms))
        await_runs(deployment, earlier + load.window)
        time.sleep(0.2)  # The last jobs are settled meanwhile.
        [(enqueues, workers, check)] = admin.execute(_BUFFERS, (PRODUCER_ROLE, deployment.url.rpartition("/")[2]))
    return Cost(float(enqueues) / load.window, float(workers) / load.window, check and float(check))


def format_table(costs: Mapping[str, Sequence[Cost]], load: Load) -> str:
    """Return three rows for each system: before the transaction, after half of the jobs, and after all."""
    lines = [
        "| | jobs beside the open transaction | buffers of an enqueue | of the workers, for a job | of a check for work |",
        "|---|---|---|---|---|",
    ]
    for name, own in costs.items():
        for number in (0, load.windows // 2, load.windows):
            cost = own[number]
            check = "" if cost.check is None else f"{cost.check:,.0f}"
            title = "" if number else SYSTEMS[name].title
            lines.append(
                f"| {title} | {number * load.window:,} | {cost.enqueue:,.0f} | {cost.workers:,.0f} | {check} |"
            )
    return "\n".join(lines)


if __name__ == "__main__":
    raise SystemExit(main())
