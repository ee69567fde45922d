"""Compare the delay of streamed text with DBOS on one PostgreSQL server: `python -m benchmarks.peers.streams`."""

from __future__ import annotations

import argparse
import json
import math
import select
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from typing import NamedTuple

from benchmarks.peers.environment import ADAPTERS, CACHE, Environment, install_requirements
from benchmarks.peers.report import caption, conditions
from tests.support.pages import add_tables_flag, save_tables
from tests.support.postgres import PostgresServer

PATIENCE_S = 300


class Load(NamedTuple):
    """How many watchers follow how many jobs, and how many tokens each job writes in a second."""

    watchers: int
    jobs: int
    rate: int
    dbos_join_s: float = 0
    """For how long the program on DBOS joins tokens before it writes them."""


LOADS = (Load(1, 1, 30), Load(100, 100, 30, 0.1), Load(1000, 10, 30, 0.1), Load(1000, 1000, 1), Load(1000, 1, 0))


def main() -> int:
    """Install DBOS, measure both systems under each load, and print the results."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.peers.streams", description=__doc__)
    parser.add_argument("--seconds", type=int, default=10, help="duration of each measurement (default: 10)")
    parser.add_argument("--watchers", type=int, default=1000, help="skip the loads with more watchers than this")
    add_tables_flag(parser)
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # This also stops the workers and the server.
    environment = Environment(CACHE / "flows")
    install_requirements(environment, "requirements-flows.txt")
    lines = [
        "| Watchers | Jobs | Tokens/s of each job | Token, Relet | Token, DBOS | Request, Relet | Request, DBOS |",
        "|---|---|---|---|---|---|---|",
    ]
    with PostgresServer.launch() as server:
        run_conditions = conditions(server, environment)
        for watchers, jobs, rate, join_s in (load for load in LOADS if load.watchers <= args.watchers):
            print(f"# {watchers:,} watchers of {jobs:,} jobs", file=sys.stderr, flush=True)
            sides = [
                measure(server, sys.executable, "stream_relet", watchers, jobs, rate, 0, args.seconds),
                measure(server, str(environment.python), "stream_dbos", watchers, jobs, rate, join_s, args.seconds),
            ]
            cells = [*(_token_delay(side) if rate else "" for side in sides), *(_ms(side["request"]) for side in sides)]
            lines.append(f"| {watchers:,} | {jobs:,} | {rate} | {' | '.join(cells)} |")
    table = "\n".join(lines)
    print(caption("make bench-streams", run_conditions), table, sep="\n\n")
    save_tables(args.tables, {"streams": table})
    return 0


def measure(server: PostgresServer, python: str, adapter: str, *load: float) -> dict[str, float]:
    """Run one worker process and one process of watchers on a new database, and return the watchers' figures."""
    url = server.url(server.create_database())
    with tempfile.TemporaryDirectory(prefix="relet-streams-") as home, ExitStack() as stack:

        def first_line_of(*args: str) -> bytes:
            command = [python, str(ADAPTERS / "stream_probe.py"), adapter, *args]
            process = stack.enter_context(subprocess.Popen(command, cwd=home, stdout=subprocess.PIPE))
            stack.callback(process.kill)
            assert process.stdout is not None
            if not (select.select([process.stdout], [], [], PATIENCE_S)[0] and (line := process.stdout.readline())):
                raise SystemExit(f"`{adapter} {args[0]}` has failed, or has printed nothing within {PATIENCE_S} s.")
            return line

        first_line_of("worker", url)
        return json.loads(first_line_of("watch", url, *map(str, load)))


def _token_delay(figures: dict[str, float]) -> str:
    delay = _ms(figures["delay"]) if math.isfinite(figures["delay"]) else "falls behind"
    return delay if figures["share"] > 0.99 else f"{delay} ({figures['share']:.0%} arrived)"


def _ms(seconds: float) -> str:
    return f"{seconds * 1000:,.0f} ms"


if __name__ == "__main__":
    raise SystemExit(main())
