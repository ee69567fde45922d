"""`relet cluster demo`: three real nodes on this machine, the leader killed, and a proof taken from each copy.

machines.py   the processes: a node, a worker and a web server, three times
workload.py   the task
director.py   the course of it, and the proof
"""

from __future__ import annotations

from argparse import Namespace

from relet.cli.output import Output
from relet.cli.parser import Parser, add_output_flags


def configure(parser: Parser) -> None:
    parser.add_argument("-A", "--app", metavar="MODULE", help="run your own App; it must not name a URL in its code")
    parser.add_argument(
        "fields", nargs="*", metavar="NAME=VALUE", help="with -A: task=NAME, and the arguments of each job"
    )
    parser.add_argument(
        "--stay", action="store_true", help="keep running until Ctrl-C, so that you can look at the dashboards"
    )
    parser.add_argument(
        "--keep", nargs="?", const="cluster-demo", metavar="DIR", help="keep the nodes' files there (cluster-demo)"
    )
    add_output_flags(parser)
    parser.runs(run)


def run(args: Namespace, out: Output) -> int:
    """Status 0 only if the proof holds."""
    from relet.cli.cluster_demo.director import direct

    return direct(args, out)
