"""`relet leases`: the jobs that are held now, the oldest claim first."""

from __future__ import annotations

from argparse import Namespace

from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.parser import Parser, count
from relet.cli.table import Column
from relet.operations import workers
from relet.records.words import ago
from relet.records.workers import LeaseInfo

MOST = 1_000


def configure(parser: Parser) -> None:
    parser.uses_store(run)
    parser.add_argument("--limit", type=count, default=200, help="how many (200, at most 1000)")
    parser.add_argument("--expired", action="store_true", help="only those whose lease has lapsed")


def run(at: CommandHost, args: Namespace, out: Output) -> None:
    now, leases = at.now, at.do(workers.leases, limit=min(args.limit, MOST)).leases
    found = [lease for lease in leases if lease.expired or not args.expired]
    out.records("leases", found, columns(now), "no job is running")
    if not args.expired and any(lease.expired for lease in found):
        out.say("some leases have lapsed; live workers give those jobs back by themselves, or: relet recover")


def columns(now: int) -> list[Column]:
    """Columns of a table of leases."""
    return [
        Column("job", lambda lease: lease.job_id),
        Column("task", lambda lease: lease.task, flexible=True),
        Column("queue", lambda lease: lease.queue, flexible=True, spare=True),
        Column("worker", lambda lease: lease.worker, flexible=True),
        Column("attempt", lambda lease: lease.claim, right=True, spare=True),
        Column("running for", lambda lease: ago(lease.claimed_at, now), right=True),
        Column("lease", lambda lease: "lapsed" if lease.expired else ago(lease.locked_until, now), right=True),
        Column("progress", _progress, flexible=True),
    ]


def _progress(lease: LeaseInfo) -> str:
    percent = "" if lease.progress is None else f"{lease.progress:.0f} % "
    return f"{percent}{lease.message or ''}".strip()
