"""Arguments that select jobs or dead letters by id or by filter. All given conditions must match."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Callable
from typing import Any

from relet.cli.parser import FlagGroup, Parser, add_confirmation_flags
from relet.job.state import State
from relet.operations.matching import JobQuery


def add_task_filter(group: FlagGroup, noun: str = "jobs") -> None:
    """Add the filter `--task`."""
    group.add_argument("--task", help=f"only {noun} of this task; the last part of its name is enough")


def add_search_filter(group: FlagGroup, noun: str = "jobs") -> None:
    """Add the filter `--search`."""
    group.add_argument("--search", help=f'only {noun} that match a search, such as --search="-queue:mail acme timeout"')


def add_job_filter(group: FlagGroup) -> None:
    """Add the flags that filter jobs. They are named after the fields of `JobQuery`."""
    group.add_argument("--state", choices=[state.value for state in State], help="only jobs in this state")
    add_task_filter(group)
    group.add_argument("--queue", help="only jobs of this queue")
    group.add_argument("--worker", metavar="NAME", help="only jobs that this worker is running or has finished")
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
    group.add_argument("--unique", metavar="KEY", help="only jobs with this unique key")
    group.add_argument("--tag", dest="tags", action="append", metavar="NAME=VALUE", help="only jobs with this tag")
    add_search_filter(group)
    group.add_argument("--cause", dest="causes", action="append", metavar="CAUSE", help="only dead jobs of this cause")
    group.add_argument("--error", metavar="TEXT", help="only jobs with this text in their last error")
    group.add_argument("--resolved", action="store_true", help="only dead jobs that are resolved")
    group.add_argument("--ended-since", metavar="WHEN", help="only jobs that finished since WHEN")
    group.add_argument("--ended-until", metavar="WHEN", help="only jobs that finished before WHEN")
    group.add_argument("--slower", metavar="DURATION", help="only jobs with an attempt that took at least this long")
    group.add_argument("--waited", metavar="DURATION", help="only jobs that waited this long for a worker")
    group.add_argument("--failed", action="store_true", help="only jobs that are dead or have a failed attempt")
    group.add_argument("--failed-since", metavar="WHEN", help="only jobs with an attempt that failed since WHEN")
    group.add_argument("--pending", action="store_true", help="only jobs that are waiting, scheduled or ready")


def add_dead_filter(group: FlagGroup) -> None:
    """Add the flags that filter dead letters."""
    add_task_filter(group)
    group.add_argument("--queue", help="only jobs of this queue")
    group.add_argument(
        "--reason", help="only jobs that died for this reason: attempts, permanent, rejected, poison, deadline"
    )
    group.add_argument("--error", metavar="TEXT", help="only jobs with this text in their error, ignoring case")
    add_search_filter(group)
    group.add_argument("--customer", help="only jobs with this tenant, or this value in an argument such as customer")
    group.add_argument("--cause", help="only jobs with this cause, as named by `relet dead causes`")
    group.add_argument("--since", metavar="WHEN", help='only jobs that died since WHEN: "2h" ago, or an ISO 8601 time')
    group.add_argument("--until", metavar="WHEN", help="only jobs that died before WHEN")


def job_filter_values(args: Namespace, *more: str) -> dict[str, Any]:
    """Return the values of the job filter flags that the user gave, by name. `more` names further flags to include."""
    names = (*JobQuery.__struct_fields__, *more)
    values = {name: getattr(args, name, None) for name in names}
    return {name: value for name, value in values.items() if value is not None and value is not False}  # 0 is a value.


def add_selection_arguments(parser: Parser, add_filter: Callable[[FlagGroup], None]) -> Parser:
    """Add the arguments that select which jobs or dead letters a command changes: ids, filter flags or `--all`."""
    parser.add_argument(
        "ids", nargs="*", metavar="ID", help="job ids, or their first or last digits; or give a filter:"
    )
    add_filter(parser)
    parser.add_argument("--all", action="store_true", help="select all")
    add_confirmation_flags(parser)
    return parser


def add_dependents_flag(parser: Parser) -> None:
    """Add the flag `--dependents` to a command that retries dead jobs."""
    parser.add_argument(
        "--dependents", action="store_true", help="with a retry, restore the jobs that the failure has cancelled"
    )
