"""Run Relet's benchmarks and print the results: `python -m benchmarks`."""

from __future__ import annotations

import argparse
import json
import signal
import sys
from dataclasses import asdict
from pathlib import Path

from benchmarks.core import CORE_BENCHMARKS, Measurement
from benchmarks.fair_share import measure_fair_share
from benchmarks.flows import measure_flows
from benchmarks.keyed_limits import measure_keyed_limits
from benchmarks.queue_limits import measure_queue_limits
from benchmarks.report import conditions, format_row, update_docs
from benchmarks.supervisor import measure_supervisor
from benchmarks.testbed import open_testbed
from benchmarks.web import measure_dashboard, measure_web_load

TABLES = {
    "figures": CORE_BENCHMARKS,
    "features": {"limits": measure_queue_limits, "gates": measure_keyed_limits, "shares": measure_fair_share},
    "flows": {"flows": measure_flows},
    "pages": {"pages": measure_dashboard},
    "web": {"web": measure_web_load},
    "up": {"up": measure_supervisor},
}
"""The benchmark groups, by the name of the table in the docs that receives their results."""
BENCHMARKS = {name: measure for measures in TABLES.values() for name, measure in measures.items()}


def main() -> int:
    """Run the selected benchmarks, print each result as it arrives, and write the requested outputs."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument(
        "--engine", default="sqlite,postgres", help="database engines to measure (default: sqlite,postgres)"
    )
    parser.add_argument(
        "--only", default=",".join(BENCHMARKS), help=f"benchmark groups to run (default: {','.join(BENCHMARKS)})"
    )
    size_options = parser.add_mutually_exclusive_group()
    size_options.add_argument("--quick", action="store_true", help="use a tenth of the usual number of jobs")
    size_options.add_argument(
        "--long",
        action="store_true",
        help="run the slow variants: two million jobs during an open transaction, and a lease of 90 s",
    )
    parser.add_argument("--json", metavar="FILE", help="write the results to this file as JSON")
    parser.add_argument(
        "--write",
        "--write-readme",
        action="store_true",
        help="update the tables in benchmarks/README.md and docs/reference/figures.md",
    )
    args = parser.parse_args()
    # Exiting through SystemExit also stops the workers and the database server.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    results: dict[str, list[Measurement]] = {table: [] for table in TABLES}
    run_conditions = conditions()
    print(run_conditions, flush=True)
    for engine in args.engine.split(","):
        with open_testbed(engine) as testbed:
            testbed.long = args.long
            for name in args.only.split(","):
                print(f"# {engine}: {name}", file=sys.stderr, flush=True)
                for measurement in BENCHMARKS[name](testbed, 1 if args.quick else 10):
                    results[next(table for table in TABLES if name in TABLES[table])].append(measurement)
                    print(format_row(measurement), flush=True)
    if args.json:
        all_results = [asdict(result) for table in results.values() for result in table]
        Path(args.json).write_text(json.dumps({"conditions": run_conditions, "figures": all_results}, indent=2))
    if args.write:
        update_docs(run_conditions, results)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
