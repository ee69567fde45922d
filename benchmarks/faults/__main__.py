"""Apply the same faults to Celery on Redis, RabbitMQ and Relet, and print what has become of the tasks: `make bench-faults`.

The trials mostly wait, so several run at once. Each has its own server.
"""

from __future__ import annotations

import argparse
import math
import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import version
from typing import NamedTuple

from benchmarks.faults.brokers import open_broker
from benchmarks.faults.faults import FAULTS
from benchmarks.faults.ledger import Fate, Result
from benchmarks.faults.trial import Fault, Trial
from benchmarks.peers.deployment import BenchmarkFailed
from benchmarks.peers.environment import CACHE, Environment, NotInstalled, install_requirements
from benchmarks.peers.everyday_systems import CELERY
from benchmarks.peers.redis_server import redis_version
from benchmarks.peers.report import caption, conditions
from relet import __version__
from relet.records.formatting import plural
from tests.support.pages import ROOT, between_marks
from tests.support.postgres import PostgresServer, PostgresUnavailable
from tests.support.rabbitmq import RABBITMQ_PROGRAMS, rabbitmq_version

PAGE = ROOT / "docs" / "reference" / "celery-faults.md"
LOGS = ROOT / "build" / "faults"
PROGRAMS = ("redis-server", "redis-cli", *RABBITMQ_PROGRAMS)


class Column(NamedTuple):
    """A broker, and the application's settings on it."""

    broker: str
    acks_late: bool

    def __str__(self) -> str:
        return f"{self.broker}, {'`acks_late`' if self.acks_late else 'default'}"


BROKERS = ("Redis", "RabbitMQ", "Relet")
DEFAULT_COLUMNS = tuple(Column(broker, acks_late=False) for broker in BROKERS)
LATE_COLUMNS = tuple(Column(broker, acks_late=True) for broker in BROKERS)
COLUMNS = (*DEFAULT_COLUMNS, *LATE_COLUMNS)


def main() -> int:
    """Run the trials of the chosen faults, and print their table."""
    args = _parse_args()
    environment = Environment(CACHE)
    pool = ThreadPoolExecutor(args.at_once)
    try:
        for requirements in ("requirements.txt", "requirements-everyday.txt"):
            install_requirements(environment, requirements)
        introduction = _describe_run(environment, args.at_once)
        trials = {
            (name, column): pool.submit(_run_trial, name, column, environment)
            for name in args.faults or FAULTS
            for column in COLUMNS
        }
        results = {key: trial.result() for key, trial in trials.items()}
    except (NotInstalled, PostgresUnavailable, BenchmarkFailed, subprocess.SubprocessError) as error:
        print(f"nothing was written, because a trial has failed: {error}", file=sys.stderr)
        return 1
    finally:
        pool.shutdown(cancel_futures=True)  # The running trials end their own processes.
    names = args.faults or FAULTS
    table = "\n\n".join(format_table(results, names, columns) for columns in (DEFAULT_COLUMNS, LATE_COLUMNS))
    print(introduction, table, sep="\n\n")
    if args.write:
        between_marks(PAGE, introduction, "conditions")
        between_marks(PAGE, table, "faults")
    return 0


def _parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.faults", description=__doc__)
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--faults", nargs="+", choices=FAULTS, help="apply only these faults")
    which.add_argument("--write", action="store_true", help="apply all faults, and write the table into the manual")
    parser.add_argument("--at-once", type=int, default=12, help="trials that run at the same time (default: 12)")
    args = parser.parse_args()
    if args.at_once < 1:
        parser.error("--at-once must be at least 1")
    if missing := [program for program in PROGRAMS if shutil.which(program) is None]:
        parser.error(f"these programs are not on the PATH: {', '.join(missing)}. `.ci/install-programs` installs them.")
    return args


def _describe_run(environment: Environment, at_once: int) -> str:
    celery = environment.version(CELERY, "celery")
    if celery != version("celery"):
        raise BenchmarkFailed(
            f"The brokers would get Celery {celery}, and Relet {version('celery')}. Pin the same version in constraints.txt "
            "and in benchmarks/peers/requirements-everyday.txt."
        )
    with PostgresServer.launch() as server:
        software = {"Redis": redis_version("redis-server"), "RabbitMQ": rabbitmq_version()}
        software |= {"Celery": celery, "Relet": __version__}
        text = caption("make bench-faults", conditions(server, environment) | software)
    return f"{text} Each cell is one trial, and up to {at_once} trials ran at the same time."


def _run_trial(name: str, column: Column, environment: Environment) -> Result:
    home = LOGS / f"{name}-{column.broker.lower()}-{'late' if column.acks_late else 'default'}"
    shutil.rmtree(home, ignore_errors=True)
    home.mkdir(parents=True)
    with open_broker(column.broker, home, environment.python, acks_late=column.acks_late) as broker:
        result = Trial(FAULTS[name], broker, home, acks_late=column.acks_late).run()
    print(f"{name} on {column}, {result.sent} tasks: {format_cell(FAULTS[name], result)}", file=sys.stderr, flush=True)
    return result


def format_table(results: Mapping[tuple[str, Column], Result], names: Iterable[str], columns: Sequence[Column]) -> str:
    """Return a Markdown table with a row for each of these faults."""
    lines = [f"| Fault | {' | '.join(map(str, columns))} |", "|---" * (len(columns) + 1) + "|"]
    for name in names:
        cells = (format_cell(FAULTS[name], results[name, column]) for column in columns)
        lines.append(f"| {FAULTS[name].title} | {' | '.join(cells)} |")
    return "\n".join(lines)


def format_cell(fault: Fault, result: Result) -> str:
    """Describe the result of one trial."""
    parts = [", ".join(f"{count} {fate}" for fate, count in result.fates.items()) or "all ran once"]
    if result.restarts:
        parts.append(f"{plural(result.restarts, 'worker')} died")
    elif result.fates.keys() & {Fate.FAILED, Fate.RERUN} and (result.recovered_after or 0) > 0:
        parts.append(f"handled within {math.ceil(result.recovered_after)} s")
    if result.resumed_after is None:
        parts.append("work did not resume")
    elif fault.stops_broker:
        parts.append(f"work resumed within {math.ceil(result.resumed_after)} s")
    return "; ".join(parts)


if __name__ == "__main__":
    raise SystemExit(main())
