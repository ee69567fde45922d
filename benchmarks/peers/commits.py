"""Measure how many transactions an application commits on a slow disk, if each writes an order and a job.

The systems take turns in every round. The run needs Linux and a C compiler, and is skipped without them.
"""

from __future__ import annotations

import argparse
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import psycopg

from benchmarks.peers import everyday_systems as systems
from benchmarks.peers.deployment import BenchmarkFailed, deploy
from benchmarks.peers.environment import CACHE, Environment, NotInstalled, install_requirements
from benchmarks.peers.everyday_rig import TIMEOUT_SECONDS, await_runs, log
from benchmarks.peers.report import caption, conditions
from benchmarks.peers.systems import System
from benchmarks.testbed import wait_for
from tests.support.pages import FIGURES, add_tables_flag, between_marks, save_tables
from tests.support.postgres import PostgresServer, PostgresUnavailable

DELAY_US = 2000
MARK = "commits"


class Load(NamedTuple):
    """The processes of one measurement, and the transactions that the producers together offer each second."""

    seconds: float
    producers: int = 32
    workers: int = 6
    rate: int = 600


class Side(NamedTuple):
    """A system, and the query that counts its workers that have started. Without that query, it has no workers."""

    system: System
    started_workers: str = ""


class Sample(NamedTuple):
    """The measurements of one system in one round."""

    per_second: float
    transaction_ms: list[float]
    start_ms: list[float]


class NoSlowDisk(Exception):
    """A slow disk cannot be imitated on this machine. The message gives the reason."""


_RELET = replace(systems.RELET, adapter="commits_relet")
_SESSIONS = "select count(*) from relet.session where asleep = 1"
SIDES = {
    "bare": Side(replace(_RELET, name="bare", title="A bare insert", adapter="commits_bare")),
    "relet": Side(replace(_RELET, title="Relet"), _SESSIONS),
    "pgqueuer": Side(
        replace(systems.PGQUEUER, adapter="commits_pgqueuer"),
        "select count(*) - 1 from pg_stat_activity where datname = current_database() and backend_type = 'client backend'",
    ),
    "release": Side(replace(_RELET, name="relet-0-5", title="Relet 0.5.0", commit="c275b2a6"), _SESSIONS),
}


def main() -> int:
    """Measure the systems, and print their table."""
    args = _parse_args()
    # Exiting through SystemExit also stops the workers and the server.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    environment = Environment(CACHE)
    samples: dict[str, list[Sample]] = {name: [] for name in ("bare", *args.systems)}
    try:
        with slow_server() as server:
            if "pgqueuer" in samples:
                install_requirements(environment, "requirements.txt")
            run_conditions = conditions(server, environment)
            for number in range(1, args.rounds + 1):
                for name, own in samples.items():
                    own.append(measure(SIDES[name], environment, server, Load(args.seconds)))
                    log(f"round {number} of {args.rounds}: {name}: {own[-1].per_second:.0f} transactions/s")
    except NoSlowDisk as reason:
        log(skipped := f"The commits on a slow disk were not measured, because {reason}.")
        save_tables(args.tables, {MARK: skipped})
        return 0
    except (NotInstalled, PostgresUnavailable, BenchmarkFailed) as error:
        log(f"nothing was written, because the comparison failed: {error}")
        return 1
    table = format_table(samples)
    print(captioned := f"{table}\n\n{caption('make bench-commits', run_conditions)}")
    save_tables(args.tables, {MARK: table})
    if args.write:
        between_marks(FIGURES, captioned, MARK)
    return 0


def _parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.peers.commits", description=__doc__)
    parser.add_argument(
        "--systems",
        nargs="+",
        choices=[name for name in SIDES if name != "bare"],
        default=["relet", "pgqueuer"],
        help="the systems to compare with a bare insert (default: relet pgqueuer)",
    )
    parser.add_argument("--seconds", type=float, default=4, help="duration of each measurement (default: 4)")
    parser.add_argument("--rounds", type=int, default=5, help="number of rounds (default: 5)")
    parser.add_argument("--write", action="store_true", help="write the table into the manual's page of benchmarks")
    add_tables_flag(parser)
    args = parser.parse_args()
    if args.rounds < 1 or args.seconds < 0.5:
        parser.error("--rounds must be at least 1, and --seconds at least 0.5")
    return args


@contextmanager
def slow_server() -> Iterator[PostgresServer]:
    """Start a server on which each flush of the log takes `DELAY_US` longer. Raises NoSlowDisk.

    The setting `commit_delay` would be kinder than a slow disk, because the commits that arrive during its wait are
    still flushed with it.
    """
    if sys.platform != "linux":
        raise NoSlowDisk("that needs Linux")
    with tempfile.TemporaryDirectory(prefix="relet-slow-disk-") as folder:
        Path(folder).chmod(0o755)  # The server may run as another user.
        library = f"{folder}/slow_disk.so"
        source = Path(__file__).with_name("slow_disk.c")
        try:
            subprocess.run(["cc", "-shared", "-fPIC", f"-DDELAY_US={DELAY_US}", "-o", library, source], check=True)
        except (OSError, subprocess.CalledProcessError) as error:
            raise NoSlowDisk(f"the C compiler `cc` is missing, or could not build {source.name}") from error
        with patch.dict(os.environ, LD_PRELOAD=library):
            server = PostgresServer.launch(settings={"wal_sync_method": "fdatasync"})
        with server:
            if min(_commit_us(server) for _ in range(5)) < DELAY_US:
                raise NoSlowDisk(f"the server has not loaded {library}")
            yield server


def _commit_us(server: PostgresServer) -> float:
    with psycopg.connect(server.admin_url) as connection:
        connection.execute("select pg_logical_emit_message(true, 'flush', '')")
        began = time.monotonic()
        connection.commit()
        return (time.monotonic() - began) * 1e6


def measure(side: Side, environment: Environment, server: PostgresServer, load: Load) -> Sample:
    """Run the load on a new store, and wait until the job of every order has started."""
    with (
        tempfile.TemporaryDirectory(prefix="relet-peers-") as home,
        deploy(side.system, environment, server, Path(home)) as deployment,
    ):
        with psycopg.connect(deployment.url) as connection:
            connection.execute(
                "create table orders (id bigint generated always as identity primary key, total integer)"
            )
        if side.started_workers:
            for _ in range(load.workers):
                deployment.worker()
            if not wait_for(lambda: deployment.query(side.started_workers) >= load.workers, TIMEOUT_SECONDS, 0.2):
                raise BenchmarkFailed(f"{load.workers} workers did not start: {deployment.last_log_line()}")
        began = deployment.client("orders", str(load.producers), str(load.rate), str(load.seconds))["began"]
        ended = began + load.seconds
        lines = (deployment.testbed.home / "orders").read_text().splitlines()
        orders = [tuple(map(float, line.split())) for line in lines]
        runs = await_runs(deployment, len(orders)) if side.started_workers else []
    durations = [(commit - begin) * 1000 for begin, commit in orders if began <= commit < ended]
    starts = [(start - sent) * 1000 for start, sent in runs if began <= sent < ended]
    return Sample(len(durations) / load.seconds, durations, starts)


def format_table(samples: Mapping[str, Sequence[Sample]]) -> str:
    """Return a row for each system, with the ratios of its rates to the bare insert's in the same rounds."""
    lines = [
        "| | transactions/s | of a bare insert | its range | a transaction, ms | start of the job, ms |",
        "|---|---|---|---|---|---|",
    ]
    for name, own in samples.items():
        ratios = [one.per_second / bare.per_second for one, bare in zip(own, samples["bare"], strict=True)]
        cells = (
            SIDES[name].system.title,
            f"{statistics.median(one.per_second for one in own):,.0f}",
            "" if name == "bare" else f"{statistics.median(ratios):.2f}",
            "" if name == "bare" else f"{min(ratios):.2f} to {max(ratios):.2f}",
            _percentiles([ms for one in own for ms in one.transaction_ms]),
            _percentiles([ms for one in own for ms in one.start_ms]),
        )
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)


def _percentiles(values: Sequence[float]) -> str:
    if len(values) < 2:
        return ""
    return f"{statistics.median(values):.0f} / {statistics.quantiles(values, n=100, method='inclusive')[98]:.0f}"


if __name__ == "__main__":
    raise SystemExit(main())
