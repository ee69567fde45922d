"""`relet workers`: list, drain and stop workers."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Sequence
from uuid import UUID

from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.parser import Parser, Verbs
from relet.cli.table import Column
from relet.errors import UsageError
from relet.operations import workers
from relet.operations.operation import Operation
from relet.operations.workers import Asked
from relet.records.words import ago, plural, size
from relet.records.workers import WorkerInfo


def configure(parser: Parser) -> None:
    verbs = Verbs(parser)
    ls = verbs.add("ls", "list workers with their leases", run_ls)
    ls.add_argument("--ended", metavar="WITHIN", help='also those that ended within this time, such as "1h"')
    drain = verbs.add("drain", "ask workers to finish their running jobs, and exit", run_drain)
    stop = verbs.add("stop", "ask workers to requeue their running jobs, and exit", run_stop)
    for verb in (drain, stop):
        verb.add_argument(
            "workers", nargs="*", metavar="WORKER", help="name of a worker, or the beginning of its session id"
        )
        verb.add_argument("--all", action="store_true", help="all live workers")
    promote = verbs.add("promote", "make a standby worker the active one of its seat", run_promote)
    promote.add_argument("worker", metavar="WORKER", help="name of a worker, or the beginning of its session id")


def run_ls(at: CommandHost, args: Namespace, out: Output) -> None:
    now, found = at.now, at.do(workers.ls, ended_within=args.ended or 0).workers
    out.records("workers", found, columns(now), "no worker is running; start one: relet worker")


def columns(now: int) -> list[Column]:
    """Columns of a table of workers."""
    return [
        Column("worker", lambda worker: worker.name, flexible=True),
        Column("session", lambda worker: str(worker.id)[:8], spare=True),
        Column("state", lambda worker: worker.state),
        Column("seat", _seat, flexible=True, spare=True),
        Column("queues", lambda worker: ",".join(worker.queues) or "all", flexible=True, spare=True),
        Column("running", lambda worker: f"{worker.held}/{worker.slots}", right=True),
        Column("done", lambda worker: f"{worker.done:,}", right=True),
        Column("failed", lambda worker: f"{worker.failed:,}", right=True),
        Column("renewed", lambda worker: ago(worker.renewed_at, now), right=True),
        Column("lease", lambda worker: f"{worker.lease_seconds:g}s", right=True, spare=True),
        Column("memory", lambda worker: size(worker.rss_bytes) if worker.rss_bytes else "", right=True, spare=True),
        Column("up", lambda worker: ago(worker.started_at, now), right=True, spare=True),
    ]


def _seat(worker: WorkerInfo) -> str:
    waits = worker.state == "standby" and worker.seat_holder
    return f"{worker.seat} ({worker.seat_holder} has it)" if waits else worker.seat


def run_drain(at: CommandHost, args: Namespace, out: Output) -> None:
    _ask(at, args, out, "drain", workers.drain)


def run_stop(at: CommandHost, args: Namespace, out: Output) -> None:
    _ask(at, args, out, "stop", workers.stop)


def run_promote(at: CommandHost, args: Namespace, out: Output) -> None:
    (promised,) = _of(at, at.do(workers.promote, worker=args.worker).sessions)
    out.records("workers", [promised], columns(at.now))
    holder = promised.seat_holder
    before = f"; {holder} finishes what it runs, and starts no more jobs" if holder else ""
    out.say(f"{promised.name} gets the seat {promised.seat} within a second{before}")


def _ask(at: CommandHost, args: Namespace, out: Output, verb: str, act: Operation[Asked]) -> None:
    if bool(args.workers) == args.all:
        raise UsageError("Name the workers, or give --all.")
    live = [str(worker.id) for worker in at.do(workers.ls).workers if worker.live]
    if not (named := args.workers or live):
        out.records("workers", [], columns(at.now))
        out.say(f"no worker is running, so there is none to {verb}")
        return
    asked = [session for name in named for session in at.do(act, worker=name).sessions]
    found, now = _of(at, asked), at.now
    out.records("workers", found, columns(now))
    out.say(f"asked {plural(len(found), 'worker')} to {verb}; each notices within a second or with its next renewal")


def _of(at: CommandHost, sessions: Sequence[UUID]) -> list[WorkerInfo]:
    return [worker for worker in at.do(workers.ls).workers if worker.id in sessions]
