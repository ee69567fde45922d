"""Measure what each feature and each interface costs, at a small size and at ten times that: `make bench-features`.

A cost is the processor time of the application, the worker and the database server, with default settings.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import signal
import statistics
import sys
from collections.abc import Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from importlib import import_module
from pathlib import Path

from benchmarks.features.rig import ROWS, Row, measure
from benchmarks.report import conditions
from benchmarks.testbed import Testbed, open_testbed
from relet import __version__
from tests.support.pages import FIGURES, add_tables_flag, between_marks, save_tables

ENGINES = {"sqlite": "SQLite", "postgres": "PostgreSQL"}
MARK = "features"
ROW_MODULES = ("jobs", "operations", "callers", "orms")
"""The modules that declare the rows, in the order of the table."""

Costs = Mapping[str, Sequence[float]]
"""The microseconds of each row at its two sizes, by its name."""


def main() -> int:
    """Measure the chosen rows and their baselines, and print the table."""
    for module in ROW_MODULES:
        import_module(f"benchmarks.features.{module}")
    parser = argparse.ArgumentParser(prog="python -m benchmarks.features", description=__doc__)
    parser.add_argument("--engine", nargs="+", choices=ENGINES, default=list(ENGINES), help="default: both")
    parser.add_argument("--rows", nargs="+", choices=ROWS, metavar="ROW", help=f"any of: {', '.join(ROWS)}")
    parser.add_argument("--rounds", type=int, default=1, help="take the median of this many rounds (default: 1)")
    parser.add_argument("--json", metavar="FILE", type=Path, help="save the microseconds of each row to this file")
    parser.add_argument("--write", action="store_true", help="replace the table on the page of benchmarks")
    add_tables_flag(parser)
    args = parser.parse_args()
    if args.write and (args.rows or set(args.engine) != set(ENGINES)):
        parser.error("--write needs all rows and both engines.")
    # Exiting through SystemExit also stops the database server.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    names = {*(args.rows or ROWS), *(ROWS[name].baseline for name in args.rows or ())}
    rows = [row for row in ROWS.values() if row.name in names]
    run_conditions = f"Relet {__version__}, measured on {conditions()}."
    costs = {engine: measure_engine(engine, rows, args.rounds) for engine in args.engine}
    text = f"{table(rows, costs)}\n\n{run_conditions}"
    print(text)
    if args.json:
        sizes = {row.name: row.size for row in rows}
        args.json.write_text(json.dumps({"conditions": run_conditions, "sizes": sizes, "cost_us": costs}, indent=2))
    if args.write:
        between_marks(FIGURES, text, MARK)
    save_tables(args.tables, {MARK: text})
    return 0


def measure_engine(engine: str, rows: Sequence[Row], rounds: int) -> Costs:
    """Return the median costs of the rows. Each baseline is also measured between the rows that depend on it."""
    runs: dict[str, list[tuple[float, float]]] = {row.name: [] for row in rows}
    order: list[str] = []
    for baseline in dict.fromkeys(row.baseline for row in rows):
        others = [row.name for row in rows if row.baseline == baseline != row.name]
        half = len(others) // 2
        order += [baseline, *others[:half], baseline, *others[half:], baseline]
    with open_testbed(engine) as testbed:
        for name in order * rounds:
            small, large = measure_alone(testbed, name)
            runs[name].append((small, large))
            print(f"{engine} {name}: {small:,.0f} µs, then {large:,.0f} µs", file=sys.stderr, flush=True)
    return {name: [statistics.median(size) for size in zip(*costs, strict=True)] for name, costs in runs.items()}


def measure_alone(testbed: Testbed, name: str) -> tuple[float, float]:
    """Measure a row in a new process and on a new store, so that no row pays for another."""
    server = testbed.server
    url = testbed.new_store()
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as process:
        costs = process.submit(measure, name, url, server and server.pid).result()
    if server is not None:
        server.drop_database(url.rpartition("/")[2])
    return costs


def table(rows: Sequence[Row], costs: Mapping[str, Costs]) -> str:
    """Return the Markdown table, in which a baseline has microseconds, and every other row a multiple of its baseline."""
    columns = [f"{ENGINES[engine]}{size}" for engine in costs for size in ("", ", ten times")]
    lines = [f"| | size | {' | '.join(columns)} |", "|---" * (2 + len(columns)) + "|"]
    for row in rows:
        is_baseline = row.name == row.baseline
        cells = [
            f"**{cost:,.0f} µs**" if is_baseline else format_ratio(cost / of_engine[row.baseline][1])
            for of_engine in costs.values()
            for cost in of_engine[row.name]
        ]
        lines.append(f"| {f'**{row.title}**' if is_baseline else row.title} | {row.size:,} | {' | '.join(cells)} |")
    return "\n".join(lines)


def format_ratio(ratio: float) -> str:
    return f"{ratio:,.{0 if ratio >= 10 else 1 if ratio >= 1 else 2}f}"


if __name__ == "__main__":
    raise SystemExit(main())
