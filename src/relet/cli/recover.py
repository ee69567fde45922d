"""`relet recover`: give back the jobs of workers whose lease has lapsed. Workers do this by themselves; this does it now."""

from __future__ import annotations

from argparse import Namespace

from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.parser import Parser
from relet.cli.table import Column
from relet.cli.workers import columns as worker_columns
from relet.operations import workers
from relet.records.words import plural


def configure(parser: Parser) -> None:
    parser.uses_store(run)
    parser.add_argument("--dry-run", action="store_true", help="show whose jobs would be requeued, and change nothing")


def run(at: CommandHost, args: Namespace, out: Output) -> None:
    if args.dry_run:
        lapsed = [worker for worker in at.do(workers.ls).workers if worker.state == "lapsed"]
        out.records("workers", lapsed, worker_columns(at.now), "no lease has lapsed", dry_run=True)
        return
    ended = at.do(workers.recover).recovered
    out.records("reclaimed", ended, _columns(), "no lease had lapsed; nothing to do")
    if ended:
        returned, dead = sum(one.returned for one in ended), sum(one.dead for one in ended)
        cancelled = sum(one.cancelled for one in ended)
        out.say(f"{plural(returned, 'job')} returned to their queues, {dead} dead, {cancelled} cancelled")


def _columns() -> list[Column]:
    return [
        Column("worker", lambda one: one.worker, flexible=True),
        Column("session", lambda one: str(one.id)[:8]),
        Column("returned", lambda one: one.returned, right=True),
        Column("dead", lambda one: one.dead, right=True),
        Column("cancelled", lambda one: one.cancelled, right=True),
    ]
