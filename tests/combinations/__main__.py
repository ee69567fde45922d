"""Run many sequences, and print their seeds. See the package docstring for usage."""

import argparse
import gc
import logging
import random
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from tests.combinations.model import Violation
from tests.combinations.sequences import Stage
from tests.store.beds import PostgresBed
from tests.support.postgres_session import MEMORY, Session, session_databases

SEQUENCES = {"sqlite": 2_000, "postgres": 200}
"""The default number of sequences."""
MAX_FAILURES = 8


def main() -> int:
    """Run the sequences. Return 0 only if none has failed."""
    parser = argparse.ArgumentParser(prog="tests.combinations", description="run random combinations of features")
    parser.add_argument("--engine", choices=[*SEQUENCES, "all"], default="all")
    parser.add_argument("--sequences", type=int, help=f"the number of sequences for each engine ({SEQUENCES})")
    parser.add_argument("--seed", type=int, default=random.randrange(10**9), help="the seed of the first sequence")
    args = parser.parse_args()
    logging.disable(logging.WARNING)
    gc.set_threshold(50_000)  # Frequent collections would slow down a long run.
    failures = 0
    for engine in SEQUENCES if args.engine == "all" else [args.engine]:
        with ExitStack() as stack:
            stage = _open_stage(engine, stack)
            seeds = range(args.seed, args.seed + (args.sequences or SEQUENCES[engine]))
            failures += _run_all(engine, stage, seeds)
    return 1 if failures else 0


def _open_stage(engine: str, stack: ExitStack) -> Stage:
    if engine == "sqlite":
        parent = MEMORY if Path(MEMORY).is_dir() else None
        return Stage(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="relet-combinations-", dir=parent))))
    stack.callback(Session().end)
    bed = PostgresBed(session_databases())
    stack.callback(bed.drop)
    return Stage(bed)


def _run_all(engine: str, stage: Stage, seeds: range) -> int:
    """Run the sequences with these seeds, print the progress and each failure, and return the number of failures."""
    began = time.monotonic()
    failures = 0
    for done, seed in enumerate(seeds, 1):
        try:
            stage.run(seed, interrupts=seed % 2 == 1)
        except Violation as violation:
            failures += 1
            print(f"{violation}\nRepeat it: python -m tests.combinations --engine {engine} --seed {seed} --sequences 1")
        if done % max(1, min(500, len(seeds) // 10)) == 0 or done == len(seeds) or failures == MAX_FAILURES:
            seconds = time.monotonic() - began
            print(f"{engine}: seeds {seeds[0]} to {seed}, {done - failures} passed, {failures} failed, {seconds:.0f} s")
        sys.stdout.flush()
        if failures == MAX_FAILURES:
            break
    return failures


if __name__ == "__main__":
    sys.exit(main())
