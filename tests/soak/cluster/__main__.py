"""Command line of the cluster soak test. See the package docstring."""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from pathlib import Path
from statistics import median
from typing import Any

from tests.soak.cluster.machines import rack
from tests.soak.cluster.trial import Trial
from tests.support.pages import FIGURES, between_marks, this_machine

ISOLATED = ("unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc")


def main() -> int:
    """Print one JSON object for each run. Return 0 only if every run passes."""
    parser = argparse.ArgumentParser(prog="tests.soak.cluster", description="a cluster under faults, and a verdict")
    parser.add_argument("--seed", type=int, default=1, help="seed of the first run, incremented for each run (1)")
    parser.add_argument("--runs", type=int, default=20, help="each takes some minutes (20)")
    parser.add_argument("--jobs", type=int, default=2000, help="in each run (2000)")
    parser.add_argument("--write", action="store_true", help="put the figures into docs/reference/figures.md")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not args.isolated:
        if (
            not shutil.which("unshare")
            or subprocess.run([*ISOLATED, "ip", "link", "set", "lo", "up"], check=False).returncode
        ):
            parser.error("this needs Linux with user namespaces, util-linux and iproute2")
        os.execvp(ISOLATED[0], [*ISOLATED, sys.executable, "-m", "tests.soak.cluster", "--isolated", *sys.argv[1:]])
    records = [_run(seed, args.jobs) for seed in range(args.seed, args.seed + args.runs)]
    holds = all(record["holds"] for record in records)
    if args.write and holds:
        between_marks(FIGURES, table(records), "cluster-soak")
    return 0 if holds else 1


def _run(seed: int, jobs: int) -> dict[str, Any]:
    def say(text: str) -> None:
        print(f"{time.strftime('%X')} seed {seed}: {text}", file=sys.stderr, flush=True)

    place, record = Path(tempfile.mkdtemp(prefix=f"relet-soak-{seed}-")), {"seed": seed, "holds": False}
    try:
        with rack(place) as machines:
            record |= Trial(machines, place, seed, say).run(jobs)
        record["holds"] = record["copies_equal"] and not record["lost"] and not record["settled_twice"]
    except AssertionError:  # the cluster did not recover
        traceback.print_exc()
    if record["holds"]:
        shutil.rmtree(place)
    else:
        say(f"FAILED; logs and copies are in {place}")
    print(json.dumps(record), flush=True)
    return record


def table(records: list[dict[str, Any]]) -> str:
    summed = ("jobs", "repeated_runs", "entries_dropped_by_power_cuts", "lost", "settled_twice")
    rows = {name: f"{sum(one[name] for one in records):,}" for name in summed}
    rows["runs that ended with equal copies"] = f"{sum(one['copies_equal'] for one in records)} of {len(records)}"
    for fault in sorted(records[0]["pauses"]):
        pauses = [one["pauses"][fault] for one in records]
        rows[f"{fault}: longest `enqueue` on the other nodes"] = f"median {median(pauses):.1f} s, worst {max(pauses)} s"
    seeds = f"seeds {records[0]['seed']} to {records[-1]['seed']}"
    head = (
        f"Measured by `python -m tests.soak.cluster`: {this_machine()}. The table combines the runs of the cluster test "
        f"with the random {seeds}, which choose the order, timing and targets of the faults.\n\n| | |\n|---|---|\n"
    )
    return head + "\n".join(f"| {name.replace('_', ' ')} | {value} |" for name, value in rows.items())


if __name__ == "__main__":
    sys.exit(main())
