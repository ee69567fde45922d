"""Flags that choose things: ids, or a filter. All given conditions hold."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Callable, Sequence
from typing import Any

from relet.cli.parser import FlagGroup, Parser, add_change_flags
from relet.job.state import State

JOB_FILTERS = (
    *("state", "task", "queue", "worker", "since", "until", "stuck", "tenant", "customer", "args", "text", "causes"),
    *("error", "resolved", "ended_since", "ended_until", "slower", "waited", "failed", "failed_since", "pending"),
)
"""The flags that choose jobs. They are named like the fields that operations take."""

DEAD_FILTERS = ("task", "queue", "reason", "error", "since", "until")
"""The same of dead letters, beside `cause`."""


def add_job_filter(group: FlagGroup) -> None:
    """These flags."""
    group.add_argument("--state", choices=[state.value for state in State], help="only jobs in this state")
    group.add_argument("--task", help="only jobs of this task (its full name)")
    group.add_argument("--queue", help="only jobs of this queue")
    group.add_argument("--worker", metavar="NAME", help="only jobs that this worker runs or ended")
    group.add_argument("--since", metavar="WHEN", help='only jobs enqueued since WHEN: "2h" ago, or an ISO 8601 time')
    group.add_argument("--until", metavar="WHEN", help="only jobs enqueued before WHEN")
    group.add_argument(
        "--stuck",
        nargs="?",
        const="10m",
        metavar="FOR",
        help="only jobs that have run for longer than FOR (10m), or whose worker is gone",
    )
    group.add_argument("--tenant", help="only jobs of this tenant")
    group.add_argument("--customer", help="only jobs with this tenant, or this value in an argument such as customer")
    group.add_argument("--arg", dest="args", action="append", metavar="PATH=VALUE", help="only jobs with this argument")
    group.add_argument("--text", help="only jobs with this text in their task, arguments or errors")
    group.add_argument("--cause", dest="causes", action="append", metavar="CAUSE", help="only dead jobs of this cause")
    group.add_argument("--error", metavar="TEXT", help="only jobs with this text in their last error")
    group.add_argument("--resolved", action="store_true", help="only dead jobs that are resolved")
    group.add_argument("--ended-since", metavar="WHEN", help="only jobs that ended since then")
    group.add_argument("--ended-until", metavar="WHEN", help="only jobs that ended before then")
    group.add_argument("--slower", metavar="DURATION", help="only jobs with an attempt that took at least this long")
    group.add_argument("--waited", metavar="DURATION", help="only jobs that were ready this long before an attempt")
    group.add_argument("--failed", action="store_true", help="only jobs that are dead or have a failed attempt")
    group.add_argument("--failed-since", metavar="WHEN", help="only jobs with an attempt that failed since then")
    group.add_argument("--pending", action="store_true", help="only jobs that are waiting, scheduled or ready")


def add_dead_filter(group: FlagGroup) -> None:
    """Flags that choose dead letters."""
    group.add_argument("--task", help="only jobs of this task (its full name)")
    group.add_argument("--queue", help="only jobs of this queue")
    group.add_argument(
        "--reason", help="only with this reason of death: attempts, permanent, rejected, poison, deadline"
    )
    group.add_argument("--error", metavar="TEXT", help="only with this text in the error, ignoring case")
    group.add_argument("--cause", help="only of this cause, by its name in `relet dead causes`")
    group.add_argument("--since", metavar="WHEN", help='only jobs that died since WHEN: "2h" ago, or an ISO 8601 time')
    group.add_argument("--until", metavar="WHEN", help="only jobs that died before WHEN")


def said(args: Namespace, names: Sequence[str]) -> dict[str, Any]:
    """What these flags say, as operations take it."""
    return {name: value for name in names if (value := getattr(args, name)) not in (None, False)}


def add_choice(parser: Parser, add_filter: Callable[[FlagGroup], None]) -> Parser:
    """Arguments of a command that changes what is chosen."""
    parser.add_argument("ids", nargs="*", metavar="ID", help="job ids, or their first digits; or give a filter:")
    add_filter(parser)
    parser.add_argument("--all", action="store_true", help="all of them")
    add_change_flags(parser)
    return parser
