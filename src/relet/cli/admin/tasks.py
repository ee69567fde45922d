"""`relet tasks`: show the run count, failures, wait time and duration of each task."""

from __future__ import annotations

from argparse import Namespace

from relet.cli.host import CommandHost
from relet.cli.output import Column, Output
from relet.cli.parser import Parser
from relet.formats.duration import format_us
from relet.operations import task_stats
from relet.runtime.clock import SECOND


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)
    parser.add_argument("--since", default="24h", metavar="WHEN", help='"24h" ago (the default), or an ISO 8601 time')
    parser.add_argument("--queue", default="", help="only runs in this queue")


def run(host: CommandHost, args: Namespace, out: Output) -> None:
    rows = host.perform(task_stats.stats, since=args.since, queue=args.queue).tasks
    columns = [
        Column("task", lambda task: task.task, flexible=True),
        Column("runs", lambda task: f"{task.runs:,}", right=True),
        Column("failures", lambda task: f"{task.failures:,}", right=True),
        Column("wait in queue", lambda task: _format_seconds(task.wait_median), right=True),
        Column("wait p95", lambda task: _format_seconds(task.wait_p95), right=True),
        Column("duration", lambda task: _format_seconds(task.duration_median), right=True),
        Column("duration p95", lambda task: _format_seconds(task.duration_p95), right=True),
    ]
    out.records("tasks", rows, columns, "no run has finished in that time")


def _format_seconds(seconds: float | None) -> str:
    return "" if seconds is None else format_us(round(seconds * SECOND))
