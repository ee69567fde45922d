"""Run Relet's benchmarks and print the results: `python -m benchmarks`."""

from __future__ import annotations

import argparse
import json
import signal
import sys
from dataclasses import asdict
from pathlib import Path

from benchmarks.core import CORE_BENCHMARKS, Measurement
from benchmarks.flows import measure_flows
from benchmarks.remote import measure_remote_worker
from benchmarks.report import PAGE_TABLES, conditions, engine_table, format_row, target_table
from benchmarks.supervisor import measure_supervisor
from benchmarks.testbed import open_testbed
from benchmarks.web import measure_dashboard, measure_web_load
from tests.support.pages import add_tables_flag, save_tables

BENCHMARKS = CORE_BENCHMARKS | {
    "flows": measure_flows,
    "pages": measure_dashboard,
    "web": measure_web_load,
    "remote": measure_remote_worker,
    "up": measure_supervisor,
}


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
    add_tables_flag(parser)
    args = parser.parse_args()
    # Exiting through SystemExit also stops the workers and the database server.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    results: list[Measurement] = []
    run_conditions = conditions()
    print(run_conditions, flush=True)
    for engine in args.engine.split(","):
        with open_testbed(engine) as testbed:
            testbed.long = args.long
            for name in args.only.split(","):
                print(f"# {engine}: {name}", file=sys.stderr, flush=True)
                for measurement in BENCHMARKS[name](testbed, 1 if args.quick else 10):
                    results.append(measurement)
                    print(format_row(measurement), flush=True)
    if args.json:
        all_results = [asdict(result) for result in results]
        Path(args.json).write_text(json.dumps({"conditions": run_conditions, "figures": all_results}, indent=2))
    print("", *target_table(results), sep="\n")
    save_tables(args.tables, {mark: engine_table(results, rows) for mark, rows in PAGE_TABLES.items()})
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
