"""Run every benchmark on the manual's page, one after the other, and write the page: `make bench-page`.

The page is written only when all of them have succeeded, so that its figures always come from one run.
"""

from __future__ import annotations

import argparse
import json
import shutil
import subprocess
import sys
from pathlib import Path

from benchmarks.headlines import write_headlines
from benchmarks.report import PAGE_GROUPS, conditions
from relet import __version__
from tests.support.pages import FIGURES, PRODUCTION, ROOT, between_marks, save_tables

RESULTS = ROOT / "build" / "figures"
COMMANDS = {
    "everyday": ("benchmarks.peers.everyday",),
    "ratios": ("benchmarks.peers.ratios",),
    "commits": ("benchmarks.peers.commits",),
    "old-snapshot": ("benchmarks.peers.old_snapshot",),
    "peers": ("benchmarks.peers",),
    "flows": ("benchmarks.peers.flows",),
    "streams": ("benchmarks.peers.streams",),
    "features": ("benchmarks.features",),
    "others": ("benchmarks", "--only", ",".join(PAGE_GROUPS)),
    "storage": ("benchmarks.storage",),
    "cluster": ("benchmarks.cluster", "60000"),
    "soak": ("tests.soak",),
}
"""The modules to run, with their arguments. Each saves its tables to the file that `--tables` names."""
OTHER_PAGES = {"storage": PRODUCTION, "peer-context": ROOT / "benchmarks" / "peers" / "README.md"}
"""The pages of the tables that are not on the page of benchmarks."""
PROGRAMS = ("redis-server", "rabbitmq-server", "etcd", "node")


def main() -> int:
    """Run the benchmarks that have no saved tables, and then write all tables into their pages."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.page", description=__doc__)
    parser.add_argument("--resume", action="store_true", help="continue a run that has failed or was interrupted")
    args = parser.parse_args()
    if missing := [program for program in PROGRAMS if shutil.which(program) is None]:
        parser.error(f"these programs are not on the PATH: {', '.join(missing)}. Install them, and repeat the command.")
    if not (args.resume and RESULTS.exists()):
        shutil.rmtree(RESULTS, ignore_errors=True)
        save_tables(RESULTS / "conditions.json", {"conditions": f"Relet {__version__}, measured on {conditions()}."})
    for name, command in COMMANDS.items():
        file = RESULTS / f"{name}.json"
        if not file.exists() and not _run(command, file):
            print(f"{command[0]} has failed, so no page was changed. Continue with --resume.", file=sys.stderr)
            return 1
    for file in RESULTS.glob("*.json"):
        for mark, text in json.loads(file.read_text()).items():
            between_marks(OTHER_PAGES.get(mark, FIGURES), text, mark)
    write_headlines()
    return 0


def _run(command: tuple[str, ...], file: Path) -> bool:
    print(f"=== python -m {' '.join(command)}", file=sys.stderr, flush=True)
    if subprocess.run([sys.executable, "-m", *command, "--tables", str(file)], cwd=ROOT, check=False).returncode:
        file.unlink(missing_ok=True)
    return file.exists()


if __name__ == "__main__":
    raise SystemExit(main())
