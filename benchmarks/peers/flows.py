"""Compare Relet's durable flows with DBOS and Absurd on one PostgreSQL server: `python -m benchmarks.peers.flows`.

The procedure is the same as for job queues, with a flow of empty steps in place of each job.
"""

from __future__ import annotations

import argparse
import signal
import statistics
import sys
import tempfile
from functools import partial
from pathlib import Path

from benchmarks.peers.adapters.probe import STEPS
from benchmarks.peers.environment import CACHE, Environment, install_requirements
from benchmarks.peers.measure import Bench, drain_one_worker, drain_two_workers
from benchmarks.peers.report import caption, conditions
from benchmarks.peers.systems import System
from tests.support.pages import add_tables_flag, save_tables
from tests.support.postgres import PostgresServer

DRAINS = {"drain 1": drain_one_worker, "drain 2": drain_two_workers}
"""The throughput measurements: with one worker process, and with two, which keep both cores busy."""

SIDES = (
    System(
        "relet-flows",
        "Relet",
        "relet",
        "postgresql",
        "with_relet_flows",
        "select "
        + " or ".join(f"exists (select from relet.{each})" for each in ("ready", "running", "scheduled", "dead")),
        "async, `slots=1000`, `turn_size=500`",
        ("relet",),
    ),
    System(
        "absurd",
        "Absurd",
        "python",
        "postgresql",
        "with_absurd",
        "select exists (select from absurd.t_default where state <> 'completed')",
        "async, 4 connections with `concurrency=25` each, default `claim_timeout`",
        ("absurd-sdk",),
    ),
    System(
        "dbos",
        "DBOS",
        "python",
        "postgresql",
        "with_dbos",
        "select exists (select from dbos.workflow_status where status <> 'SUCCESS')",
        "threads, `worker_concurrency=16`, `polling_interval_sec=0.05`, an `executor_id` for each process, no Conductor",
        ("dbos",),
    ),
)


def main() -> int:
    """Install DBOS and Absurd, measure all systems, and print the results."""
    args = _parse_args()
    # Exiting through SystemExit also stops the workers and the database server.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    log = partial(print, "#", file=sys.stderr, flush=True)
    environment = Environment(CACHE / "flows")
    log(f"installing missing packages into {environment.cache}")
    install_requirements(environment, "requirements-flows.txt")
    with tempfile.TemporaryDirectory(prefix="relet-peers-") as home, PostgresServer.launch() as server:
        run_conditions = conditions(server, environment)
        bench = Bench(list(SIDES), environment, server, Path(home), args.seconds, log)
        for system in SIDES:
            # A low initial rate estimate makes the warm-up use the minimum number of flows.
            bench.results[system.name].estimated_rates.update(dict.fromkeys(DRAINS, 1))
        for number in range(args.rounds + 1):
            log(f"round {number} of {args.rounds}" if number else "warming up")
            bench.round(DRAINS)
        log(f"killing workers, and waiting up to {args.patience:g} s for other workers to resume their flows")
        bench.recovery(args.patience)
    if any(results.failures for results in bench.results.values()):
        return 1
    table = _table(bench, args.patience)
    print(caption("make bench-flow-peers", run_conditions), table, sep="\n\n")
    save_tables(args.tables, {"flow-peers": table})
    return 0


def _parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.peers.flows", description=__doc__)
    parser.add_argument(
        "--seconds", type=float, default=4, help="approximate duration of each measurement (default: 4)"
    )
    parser.add_argument("--rounds", type=int, default=3, help="number of rounds after the warm-up (default: 3)")
    parser.add_argument(
        "--patience", type=float, default=150, help="seconds to wait for a killed flow to resume (default: 150)"
    )
    add_tables_flag(parser)
    return parser.parse_args()


def _table(bench: Bench, recovery_timeout: float) -> str:
    lines = [
        "| | steps/s, one process | steps/s, two processes | recovery | configuration |",
        "|---|---|---|---|---|",
    ]
    for system in bench.systems:
        results = bench.results[system.name]
        rate = " | ".join(_rate(results.samples[drain]) for drain in DRAINS)
        recovery = f"not within {recovery_timeout:g} s" if results.recovery is None else f"{results.recovery:.1f} s"
        version = bench.environment.version(system, system.packages[0])
        lines.append(f"| {system.title} {version} | {rate} | {recovery} | {system.configuration} |")
    return "\n".join(lines)


def _rate(samples: list[float]) -> str:
    rates = [flows * STEPS for flows in samples[1:] or samples]
    return f"{statistics.median(rates):,.0f} ({min(rates):,.0f} to {max(rates):,.0f})"


if __name__ == "__main__":
    raise SystemExit(main())
