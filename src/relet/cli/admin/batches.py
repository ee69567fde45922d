"""`relet batches`: list batches, and show the progress of one."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator, Sequence
from functools import partial
from uuid import UUID

from relet.cli.admin.jobs import dependency_lines
from relet.cli.host import CommandHost
from relet.cli.output import Column, Output
from relet.cli.parser import Parser, Subcommands, add_limit_flag
from relet.operations import batches
from relet.operations.python import paginate
from relet.operations.short_ids import resolve_batch_id
from relet.records.formatting import ago, clock
from relet.records.jobs import BatchInfo

DEFAULT_JOB_COUNT = 50
STATES = ("open", "succeeded", "dead", "cancelled")


def configure(parser: Parser) -> None:
    subcommands = Subcommands(parser)
    ls = subcommands.add("ls", "list batches with their counts, newest first", run_ls)
    ls.add_argument("--label", help="only batches with this label")
    ls.add_argument("--open", dest="only_open", action="store_true", help="only batches that have not finished")
    add_limit_flag(ls, "batches", 50)
    ls.add_argument("--before", metavar="ID", help="only batches older than this one: the next page")
    show = subcommands.add("show", "show a batch's progress, its jobs, and the jobs that depend on it", run_show)
    show.add_argument("id", help="batch id, or its first or last digits")
    show.add_argument("--state", choices=STATES, default="dead", help="list its jobs in this state (dead)")
    show.add_argument(
        "--jobs", type=int, default=DEFAULT_JOB_COUNT, metavar="N", help=f"at most N jobs ({DEFAULT_JOB_COUNT})"
    )


def run_ls(host: CommandHost, args: Namespace, out: Output) -> None:
    before = resolve_batch_id(host.store, args.before) if args.before else None
    filters = {"label": args.label or None, "open": args.only_open}
    rows = host.collect_pages(batches.ls, lambda page: page.batches, before=before, limit=args.limit, **filters)
    cursor = rows[-1].id if len(rows) == args.limit else None
    out.page("batches", rows, columns(host.now), "no batches match", cursor)


def columns(now: int) -> list[Column]:
    return [
        Column("id", lambda batch: batch.id),
        Column("label", lambda batch: batch.label, flexible=True),
        Column("done", lambda batch: f"{batch.percent:.0f} %", right=True),
        Column("jobs", lambda batch: f"{batch.total:,}", right=True),
        Column("open", lambda batch: f"{batch.open:,}", right=True),
        Column("dead", lambda batch: batch.dead or "", right=True),
        Column("cancelled", lambda batch: batch.cancelled or "", right=True),
        Column("age", lambda batch: ago(batch.created_at, now), right=True, optional=True),
    ]


def run_show(host: CommandHost, args: Namespace, out: Output) -> None:
    batch_id = resolve_batch_id(host.store, args.id)
    now = host.now
    details = host.perform(batches.show, id=batch_id)
    members = partial(host.perform, batches.members, id=batch_id, state=args.state)
    jobs = list(paginate(members, lambda page: page.jobs, "after", limit=args.jobs))
    record = {"batch": details.batch, "children": details.callbacks, "state": args.state, "jobs": jobs}
    out.record(record, lambda: _detail_lines(out, details, args.state, jobs, now))


def _detail_lines(
    out: Output, details: batches.ShownBatch, state: str, jobs: Sequence[UUID], now: int
) -> Iterator[str]:
    yield f"{out.style.bold(str(details.batch.id))}  {out.safe_line(details.batch.label)}"
    yield from out.key_values(_detail_fields(details.batch, now))
    yield from out.section("then", dependency_lines(details.callbacks))
    yield from out.section(state, [str(job) for job in jobs])


def _detail_fields(batch: BatchInfo, now: int) -> list[tuple[str, object]]:
    counts = ", ".join(f"{count:,} {state}" for state in STATES if (count := getattr(batch, state)))
    return [
        ("done", f"{batch.percent:.0f} %"),
        ("jobs", f"{batch.total:,}" + (f": {counts}" if counts else "")),
        ("enqueued", f"{clock(batch.created_at)} ({ago(batch.created_at, now)} ago)"),
        ("ended", clock(batch.ended_at)),
    ]
