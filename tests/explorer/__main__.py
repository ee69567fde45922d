"""Search for races, or replay and shrink saved programs. See the package docstring for usage."""

import argparse
import gc
import logging
import random
import re
import sys
import time
from collections import Counter, defaultdict
from contextlib import ExitStack
from itertools import cycle
from math import inf
from pathlib import Path

from tests.explorer.accepted import is_accepted
from tests.explorer.explorer import Explorer, open_explorer
from tests.explorer.program import Program, as_json, load
from tests.explorer.search import Search
from tests.explorer.shrink import shrink
from tests.explorer.themes import FEATURES, THEMES
from tests.support.postgres_session import Session, session_databases

PROGRESS_INTERVAL = 250


def main() -> int:
    """Return 0 only if all findings are accepted ones."""
    args = _parse_arguments()
    logging.disable(logging.CRITICAL)
    gc.set_threshold(50_000)  # Frequent collections would slow down a long run.
    with ExitStack() as stack:
        stack.callback(Session().end)
        explorer = stack.enter_context(open_explorer(session_databases()))
        if args.replay:
            kinds = [kind for path in args.replay for kind in _replay(explorer, path, args.shrink)]
        else:
            kinds = _search(explorer, args)
    return 0 if all(map(is_accepted, kinds)) else 1


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="tests.explorer", description="search for races on PostgreSQL")
    parser.add_argument("--theme", nargs="+", default=THEMES, help=f"features joined by +, from: {', '.join(FEATURES)}")
    parser.add_argument("--programs", type=int, default=3_000, help="the number of programs (%(default)s)")
    parser.add_argument("--minutes", type=float, default=inf, help="stop after this time")
    parser.add_argument("--seed", type=int, default=random.randrange(10**9), help="the seed of the first program")
    parser.add_argument("--save", type=Path, default="build/explorer", help="the folder for programs with findings")
    parser.add_argument(
        "--replay", type=Path, nargs="+", metavar="FILE", help="run these programs, and print their traces"
    )
    parser.add_argument(
        "--shrink", metavar="PATTERN", help="first reduce each replayed program while a finding matches"
    )
    return parser.parse_args()


def _replay(explorer: Explorer, path: Path, pattern: str | None) -> list[str]:
    def still_fails(candidate: Program) -> bool:
        return any(re.search(pattern, kind) for kind in explorer.run(candidate).findings)

    program = load(path)
    if pattern and still_fails(program):
        program = shrink(program, still_fails)
        path = path.with_suffix(".short.json")
        path.write_text(as_json(program))
    report = explorer.run(program)
    print(f"{path}\n{report}\n", flush=True)
    return list(report.findings)


def _search(explorer: Explorer, args: argparse.Namespace) -> list[str]:
    """Run the themes in turn, and save each program with a finding. Return the kinds of finding."""
    print(f"Searching from seed {args.seed}.", flush=True)
    args.save.mkdir(parents=True, exist_ok=True)
    searches = cycle([Search(explorer, theme) for theme in args.theme])
    found: dict[str, list[Path]] = defaultdict(list)
    totals: Counter[str] = Counter()
    began = time.monotonic()
    for seed, search in zip(range(args.seed, args.seed + args.programs), searches, strict=False):
        report = search.run(seed)
        totals.update(report.totals, programs=1)
        path = args.save / f"{search.theme}-{seed}.json"
        if report.findings:
            path.write_text(as_json(report.program))
        for kind in report.findings:
            found[kind].append(path)
        for kind in report.failures:
            print(f"{path}: {kind}", flush=True)
        if totals["programs"] % PROGRESS_INTERVAL == 0:
            print(f"{totals['programs']:,} programs in {time.monotonic() - began:.0f} s", flush=True)
        if time.monotonic() - began > 60 * args.minutes:
            break
    print(f"\nIn {time.monotonic() - began:.0f} s:")
    for name, total in totals.most_common():
        print(f"{total:9,} {name}")
    for kind, paths in sorted(found.items()):
        print(f"{len(paths):9,} {'accepted' if is_accepted(kind) else 'FAILED'}: {kind} ({paths[0]})")
    return list(found)


if __name__ == "__main__":
    sys.exit(main())
