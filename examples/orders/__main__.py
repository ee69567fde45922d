"""Process each order exactly once. Try it by hand in two terminals, or run the demo, which kills workers for you.

python -m examples.orders worker           start a worker, which you can kill and restart
python -m examples.orders create-jobs 5    place five orders
python -m examples.orders tally            count the recorded, sent, duplicated and lost orders
python -m examples.orders                  kill workers 100 times, and verify that no order is lost or duplicated
"""

from __future__ import annotations

import os
import sys
import time
from argparse import ArgumentParser, Namespace, RawDescriptionHelpFormatter
from collections.abc import Collection
from pathlib import Path
from tempfile import mkdtemp

from examples.retry import migrate, with_retries
from relet.cli import main as relet


def main() -> int:
    """Run the chosen subcommand, or the demo.

    The demo and `tally` exit with status 0 only if the counts are correct.
    """
    args, options = _parse_arguments()
    if args.command is None:
        return _run_demo(args.url, args.times)
    from examples.orders import tasks

    with tasks.open_app():
        if args.command == "create-jobs":
            print("\n".join(f"order {number}" for number in tasks.place_orders(args.how_many, args.seconds)))
            return 0
        if args.command == "tally":
            return _print_tally({job.args["number"] for job in tasks.app.jobs.walk(task=tasks.take.name)})
    return relet(["worker", "-A", "examples.orders.tasks", *options])


def _run_demo(url: str | None, rounds: int) -> int:
    folder = Path(mkdtemp(prefix="orders-"))
    os.environ.update(RELET_URL=url or f"sqlite:///{folder}/jobs.db", ORDERS_SUPPLIER=str(folder / "supplier.db"))
    if url:
        migrate()
    from examples.orders import tasks  # The app reads the environment on import, so import it only now.
    from examples.orders.demo import Demo, Workers

    print(f"Running {rounds} rounds. Each places 5 orders and kills a worker. Output: {folder}", flush=True)
    with tasks.open_app():
        with Workers(folder / "workers.log", "examples.orders.tasks") as workers:
            demo = Demo(workers, tasks.app, tasks.place_orders)
            started_at = time.monotonic()
            for n in range(1, rounds + 1):
                demo.run_round(n)
                if n % 10 == 0:
                    print(
                        f"{time.monotonic() - started_at:6.1f} s  {n:4} rounds, {len(demo.placed):5,} orders",
                        flush=True,
                    )
        print("\n".join(demo.lines()))
        return _print_tally(demo.placed)


def _print_tally(placed: Collection[str]) -> int:
    from examples.orders.tally import tally

    result = with_retries(lambda: tally(placed))
    print("\n".join(result.lines()))
    return 0 if result.is_correct else 1


def _parse_arguments() -> tuple[Namespace, list[str]]:
    parser = ArgumentParser(
        prog="python -m examples.orders", description=__doc__, formatter_class=RawDescriptionHelpFormatter
    )
    parser.add_argument("--url", help="store URL, such as an empty PostgreSQL database (default: a new SQLite file)")
    parser.add_argument(
        "--times", type=int, default=100, help="number of rounds, each of which kills a worker (default: 100)"
    )
    commands = parser.add_subparsers(dest="command", required=False)
    commands.add_parser("worker", help="start a worker with the options of `relet worker`", add_help=False)
    create = commands.add_parser("create-jobs", help="place orders")
    create.add_argument("how_many", type=int, nargs="?", default=5)
    create.add_argument(
        "--seconds", type=float, default=2, help="duration of each of an order's two steps (default: 2)"
    )
    commands.add_parser("tally", help="count the recorded, sent, duplicated and lost orders")
    args, options = parser.parse_known_args()
    if options and args.command != "worker":
        parser.error(f"unrecognized arguments: {' '.join(options)}")
    return args, options


if __name__ == "__main__":
    sys.exit(main())
