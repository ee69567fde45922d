"""The command line of the comparison with other job queues: `python -m benchmarks.peers`."""

from __future__ import annotations

import argparse
import json
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.peers import __doc__ as about
from benchmarks.peers.environment import CACHE, Environment, prepare
from benchmarks.peers.measure import Bench, drain_one_worker
from benchmarks.peers.report import conditions, json_report, markdown_report, page_tables, write
from benchmarks.peers.systems import PEERS, System, select_systems
from tests.support.pages import add_tables_flag, save_tables
from tests.support.postgres import PostgresServer, PostgresUnavailable

ROUNDS = 3
TIME_LIMIT_FACTOR = 250
"""The time limit for all rounds, as a multiple of `--seconds`.

With the default of 2, the whole run takes about 12 minutes, including the warm-up and the recovery test.
"""


def main() -> int:
    """Install the other job queues, measure all systems, print the report, and write the requested outputs."""
    args = _parse_args()
    # Exiting through SystemExit also stops the workers and the database server.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        selected = select_systems(args.peers.split(","))
    except ValueError as error:
        print(error, file=sys.stderr)
        return 2
    began = time.monotonic()
    _log(f"installing missing packages into {args.cache}")
    environment = prepare(selected, Path(args.cache).resolve())
    with tempfile.TemporaryDirectory(prefix="relet-peers-") as home, _postgres_server(selected) as (server, missing):
        skipped = {
            system.title: reason for system in selected if (reason := _skip_reason(system, environment, missing))
        }
        for title, reason in skipped.items():
            _log(f"not measured: {title}: {reason}")
        systems = [system for system in selected if system.title not in skipped]
        run_conditions = conditions(server, environment)
        bench = Bench(systems, environment, server, Path(home), args.seconds, _log)
        run_conditions["rounds"] = str(_measure(bench, args.rounds))
        run_conditions["seconds"] = f"{args.seconds:g} a measurement, {time.monotonic() - began:.0f} in all"
    _write_reports(args, bench, run_conditions, skipped)
    return 1 if skipped or any(bench.results[system.name].failures for system in systems) else 0


def _parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.peers", description=about, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--peers", default=",".join(PEERS), help=f"job queues to compare with (default: {','.join(PEERS)})"
    )
    parser.add_argument(
        "--seconds", type=float, default=2, help="approximate duration of each measurement (default: 2)"
    )
    parser.add_argument("--rounds", type=int, default=ROUNDS, help=f"number of rounds (default: {ROUNDS})")
    parser.add_argument("--json", metavar="FILE", help="write all samples to this file as JSON")
    parser.add_argument("--markdown", metavar="FILE", help="write the report to this file as Markdown")
    add_tables_flag(parser)
    parser.add_argument("--cache", metavar="DIRECTORY", default=str(CACHE), help="directory to install the peers in")
    return parser.parse_args()


@contextmanager
def _postgres_server(systems: list[System]) -> Iterator[tuple[PostgresServer | None, str]]:
    """Start one PostgreSQL server if any system needs it.

    Yield the server or None, and the reason if it failed to start.
    """
    if all(system.store != "postgresql" for system in systems):
        yield None, ""
        return
    try:
        server = PostgresServer.launch()
    except PostgresUnavailable as reason:
        yield None, f"no PostgreSQL: {reason}"
        return
    with server:
        yield server, ""


def _skip_reason(system: System, environment: Environment, missing: str) -> str:
    """Return the reason why this system cannot be measured, or an empty string if it can."""
    return environment.install_errors.get(system.runtime, "") or (missing if system.store == "postgresql" else "")


def _measure(bench: Bench, rounds: int) -> int:
    """Run the warm-up, the timed rounds and the recovery test.

    Return the number of rounds that fit in the time limit.
    """
    _log("warming up, and estimating how many jobs each measurement needs")
    bench.round()
    # Repeat the drain, because the first one was too short to estimate the speed of a fast system.
    bench.round({"drain 1": drain_one_worker})
    for results in bench.results.values():
        results.discard_samples()
    began = longest = 0.0
    for number in range(rounds):
        before = time.monotonic()
        began = began or before
        if number and before - began + longest > TIME_LIMIT_FACTOR * bench.seconds:
            _log(f"no time for more than {number} rounds")
            rounds = number
            break
        _log(f"round {number + 1} of {rounds}")
        bench.round()
        longest = max(longest, time.monotonic() - before)
    _log("killing workers, and waiting for other workers to rerun their jobs")
    bench.recovery()
    return rounds


def _write_reports(
    args: argparse.Namespace, bench: Bench, run_conditions: dict[str, str], skipped: dict[str, str]
) -> None:
    text = markdown_report(bench, run_conditions, skipped)
    print(text)
    if args.markdown:
        write(args.markdown, text)
    save_tables(args.tables, page_tables(bench, run_conditions, skipped))
    if args.json:
        write(args.json, json.dumps(json_report(bench, run_conditions, skipped), indent=2) + "\n")


def _log(message: str) -> None:
    print(f"# {message}", file=sys.stderr, flush=True)


if __name__ == "__main__":
    raise SystemExit(main())
