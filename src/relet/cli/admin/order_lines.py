"""`relet lines`: list and unblock groups of jobs that run one at a time because they have the same `order` key.

If a group's first job blocks the others, it can be retried or skipped. It can also be released, which lets the others
run without waiting for it.
"""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator
from functools import partial
from shlex import quote

from relet.cli.admin.selection import add_dependents_flag, print_effects
from relet.cli.host import CommandHost
from relet.cli.output import Column, Output
from relet.cli.parser import Parser, Subcommands, positive_int
from relet.formats.ids import ID_DIGITS, ShortId
from relet.operations import lines
from relet.operations.lines import ShownLine
from relet.operations.operation import Operation
from relet.operations.short_ids import resolve_job_id
from relet.records.formatting import ago
from relet.records.jobs import Change
from relet.store.port.page import page_size


def configure(parser: Parser) -> None:
    subcommands = Subcommands(parser)
    ls = subcommands.add("ls", "list the order keys, each with its first unfinished job (the head)", run_ls)
    ls.add_argument("--blocked", action="store_true", help="only keys whose first job is dead")
    ls.add_argument("--after", default="", metavar="KEY", help="start after this key: the next page")
    show = subcommands.add("show", "show the jobs of one order key, in order", run_show)
    retry = subcommands.add(
        "retry", "run the head again now, keeping its place in the line", partial(run_action, lines.retry)
    )
    add_dependents_flag(retry)
    skip = subcommands.add("skip", "give up the head: resolve or cancel it", partial(run_action, lines.skip))
    skip.add_argument("--reason", default="", help="a reason, kept with the job")
    release = subcommands.add(
        "release", "let the next jobs run without the head, which is left as it is", partial(run_action, lines.release)
    )
    for subparser in (ls, show):
        subparser.add_argument("--limit", type=positive_int, default=50, metavar="N", help="at most N (50)")
    for subparser in (show, retry, skip, release):
        subparser.add_argument("key", help="an order key")
    for subparser in (retry, skip, release):
        subparser.add_argument("--head", metavar="ID", help="do nothing unless this job is still the head")


def run_ls(host: CommandHost, args: Namespace, out: Output) -> None:
    now = host.now
    page = host.perform(lines.ls, blocked=args.blocked, after=args.after, limit=page_size(args.limit))
    columns = [
        Column("key", lambda line: line.key),
        Column("head", lambda line: str(line.head.id), optional=True),
        Column("task", lambda line: line.head.task, flexible=True),
        Column("state", lambda line: line.head.state),
        Column("enqueued", lambda line: ago(line.head.created_at, now), optional=True),
        Column("waiting", lambda line: f"{line.waiting:,}", right=True),
    ]
    out.records(
        "lines", page.lines, columns, "no line is blocked by a dead job" if args.blocked else "there are no lines"
    )
    if page.next is not None:
        out.info(f"there may be more: --after {quote(page.next)}")


def run_show(host: CommandHost, args: Namespace, out: Output) -> None:
    details = host.perform(lines.show, key=args.key, limit=page_size(args.limit))
    out.record(details, lambda: _detail_lines(out, details, host.now))


def _detail_lines(out: Output, details: ShownLine, now: int) -> Iterator[str]:
    line = details.line
    yield f"{out.style.bold(out.safe_line(line.key))}  {line.waiting:,} waiting{', blocked' if line.blocked else ''}"
    for job in (line.head, *details.jobs):
        yield f"  {job.id}  {job.state:<9}  {out.safe_line(job.task)}  {ago(job.created_at, now)}"


def run_action(operation: Operation[Change], host: CommandHost, args: Namespace, out: Output) -> None:
    change = host.perform_with_args(operation, head=_whole_id(host, args.head))
    out.record(change, lambda: [f"{change.did} {change.id}"])
    print_effects(out, host.take_ledger())


def _whole_id(host: CommandHost, text: str | None) -> str | None:
    """Expand a shortened job id to the full id.

    A full id is returned without checking that the job exists. The command that uses the id checks that.
    """
    short = None if text is None else ShortId.parse(text)
    return resolve_job_id(host.store, text) if text and short and len(short.digits) < ID_DIGITS else text
