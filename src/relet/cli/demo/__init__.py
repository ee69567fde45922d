"""`relet demo`: run real jobs, kill and pause workers, and verify that no work was lost.

workload.py    the tasks, and the ledger file in which they record their effects
processes.py   the supervised processes, the faults that are injected into them, and the output
scenario.py    the sequence of the demo, and the final checks of the ledger and the results
"""

from __future__ import annotations

from argparse import Namespace
from typing import TYPE_CHECKING

from relet.cli.parser import Parser, add_message_flags

if TYPE_CHECKING:
    from relet.cli.output import Output


def configure(parser: Parser) -> None:
    parser.add_argument("--url", metavar="URL", help="run it on this store, such as an empty PostgreSQL database")
    parser.add_argument("--chaos", metavar="TIME", help="keep killing and pausing workers for this long, such as 60s")
    parser.add_argument(
        "--stay", action="store_true", help="keep running until Ctrl-C, so that you can look at the dashboard"
    )
    parser.add_argument("--keep", metavar="DIR", help="keep the store, the ledger and the workers' logs there")
    group = parser.add_argument_group("output")
    group.add_argument(
        "--json", dest="form", action="store_const", const="jsonl", default="text", help="print JSON events"
    )
    add_message_flags(group)
    parser.set_handler(run)


def run(args: Namespace, out: Output) -> int:
    """Run the demo. The exit status is 0 only if its final checks pass."""
    from relet.cli.demo.scenario import run_demo

    return run_demo(args, out)
