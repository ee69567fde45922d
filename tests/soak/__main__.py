"""Command line of the soak test. See the package docstring for usage."""

from __future__ import annotations

import argparse
import json
import random
import sys
import tempfile
from pathlib import Path
from typing import Any, cast

from tests.soak.runner import Soak, perform
from tests.support.pages import add_tables_flag, save_tables


def main() -> int:
    """Run the soak test. Return 0 only if no invariant was violated."""
    parser = argparse.ArgumentParser(
        prog="tests.soak", description="run real processes under faults and check the results"
    )
    parser.add_argument("--seconds", type=float, default=60.0, help="duration of the faults on each engine (60)")
    parser.add_argument("--engine", choices=["sqlite", "postgres", "both"], default="both")
    parser.add_argument("--workers", type=int, default=4)
    parser.add_argument("--seed", type=int, default=None, help="seed for the faults and jobs (timing still varies)")
    parser.add_argument("--keep", type=Path, help="keep the ledgers, logs and the SQLite file in this directory")
    parser.add_argument(
        "--kills",
        type=int,
        default=0,
        help="instead of --seconds, run workers under relet up and kill it this many times",
    )
    parser.add_argument("--outage-grace", default="0", help="the workers' setting; restarts then outlast the lease")
    parser.add_argument("--json", action="store_true", help="one JSON object a line, per engine")
    add_tables_flag(parser)
    args = parser.parse_args()
    seed = random.randrange(2**32) if args.seed is None else args.seed
    engines = ["sqlite", "postgres"] if args.engine == "both" else [args.engine]
    records = [_soak(engine, args, seed) for engine in engines]
    if not args.kills:
        save_tables(args.tables, {"soak": _table(records)})
    return 1 if any(record["violations"] for record in records) else 0


def _soak(engine: str, args: Any, seed: int) -> dict[str, Any]:
    def log(text: str) -> None:
        print(f"{engine:9} {text}", file=sys.stderr, flush=True)

    with tempfile.TemporaryDirectory(prefix="relet-soak-") as scratch:
        place = (args.keep or Path(scratch)) / engine
        rate = 0.5 if args.kills else 25.0  # with --kills, no worker runs most of the time
        length = f"{args.kills} kills of a supervisor" if args.kills else f"{args.seconds:.0f} s of faults"
        log(f"seed {seed}, {length}, {args.workers} workers, files in {place}")
        verdict = perform(
            Soak(engine, args.seconds, args.workers, seed, place, rate, args.kills, args.outage_grace), log
        )
    record = {
        "engine": engine,
        "seed": seed,
        "length": length,
        **verdict.figures,
        "violations": verdict.violations,
    }
    print(json.dumps(record) if args.json else "\n".join(_lines(engine, record)), flush=True)
    return record


SHOWN = {
    "jobs": "jobs",
    "kills": "workers killed",
    "stops": "workers frozen",
    "store_restarts": "database restarts",
    "repeated_runs": "runs repeated",
    "late_writes_refused": "late writes refused",
    "lost": "jobs lost",
    "settled_twice": "jobs whose result was saved twice",
}
"""The statistics that the manual shows, with their labels."""
TITLES = {"sqlite": "SQLite", "postgres": "PostgreSQL"}


def _table(records: list[dict[str, Any]]) -> str:
    rows = [["", *(TITLES[record["engine"]] for record in records)], ["---"] * (len(records) + 1)]
    rows += [[label, *(f"{record[name]:,}" for record in records)] for name, label in SHOWN.items()]
    return "\n".join(f"| {' | '.join(row)} |" for row in rows)


def _lines(engine: str, record: dict[str, Any]) -> list[str]:
    figures = {key: value for key, value in record.items() if key not in ("engine", "violations")}
    lines = [f"{engine}:"]
    for name, value in figures.items():
        many = cast("dict[str, object]", value) if isinstance(value, dict) else {}
        text = ", ".join(f"{word} {figure}" for word, figure in many.items()) or (
            value if isinstance(value, str) else f"{value:,}"
        )
        lines.append(f"  {name.replace('_', ' '):22} {text}")
    violations = record["violations"]
    lines += [f"  VIOLATED: {violation}" for violation in violations[:50]]
    lines.append(
        f"  {len(violations)} violations" if violations else "  Passed: nothing was lost, nothing was settled twice."
    )
    return lines


if __name__ == "__main__":
    sys.exit(main())
