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
from random import randrange
from typing import Any

from tests.soak.cluster.machines import rack
from tests.soak.cluster.trial import Trial

ISOLATED = ("unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc")


def main() -> int:
    """Print one JSON object for each run. Return 0 only if every run passes."""
    parser = argparse.ArgumentParser(prog="tests.soak.cluster", description="a cluster under faults, and a verdict")
    parser.add_argument(
        "--seed", type=int, default=randrange(10**6), help="of the first run, and then counted up (fresh)"
    )
    parser.add_argument("--runs", type=int, default=10, help="each takes some minutes (10)")
    parser.add_argument("--jobs", type=int, default=2000, help="in each run (2000)")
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
    return 0 if all(record["holds"] for record in records) else 1


def _run(seed: int, jobs: int) -> dict[str, Any]:
    def say(text: str) -> None:
        print(f"{time.strftime('%X')} seed {seed}: {text}", file=sys.stderr, flush=True)

    place, record = Path(tempfile.mkdtemp(prefix=f"relet-soak-{seed}-")), {"seed": seed, "holds": False}
    try:
        with rack(place) as machines:
            record |= Trial(machines, place, seed, say).run(jobs)
        record["holds"] = record["copies_equal"] and not (
            record["lost"] or record["settled_twice"] or record["claims_started_twice"] or record["stalled"]
        )
    except AssertionError:  # the cluster did not recover
        traceback.print_exc()
    if record["holds"]:
        shutil.rmtree(place)
    else:
        say(f"FAILED; logs and copies are in {place}")
    print(json.dumps(record), flush=True)
    return record


if __name__ == "__main__":
    sys.exit(main())
