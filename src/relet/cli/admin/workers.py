"""The commands `relet workers`, `relet leases` and `relet recover`.

They manage workers, list the jobs that workers are running, and requeue the jobs of workers whose lease has expired.
"""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Sequence
from functools import partial
from uuid import UUID

from relet.cli.host import CommandHost
from relet.cli.output import Column, Output
from relet.cli.parser import Parser, Subcommands, positive_int
from relet.errors import UsageError
from relet.operations import workers
from relet.operations.operation import Operation
from relet.operations.workers import Asked
from relet.records.formatting import ago, plural, size
from relet.records.workers import LeaseInfo, WorkerAdvice, WorkerInfo
from relet.rules.monitoring.health import LOCKED_OUT

_WORKER_HELP = "name of a worker, or the beginning of its session id"
MAX_LEASES = 1_000


def configure(parser: Parser) -> None:
    subcommands = Subcommands(parser)
    ls = subcommands.add("ls", "list workers with their leases", run_ls)
    ls.add_argument("--ended", metavar="WITHIN", help='also workers that exited within this time, such as "1h"')
    drain = subcommands.add(
        "drain",
        "ask workers to finish their running jobs, however long they take, and exit",
        partial(_request_shutdown, "drain", workers.drain),
    )
    stop = subcommands.add(
        "stop", "ask workers to requeue their running jobs, and exit", partial(_request_shutdown, "stop", workers.stop)
    )
    for subparser in (drain, stop):
        subparser.add_argument("workers", nargs="*", metavar="WORKER", help=_WORKER_HELP)
        subparser.add_argument("--all", action="store_true", help="all live workers")
    promote = subcommands.add("promote", "make a standby worker the active one of its seat", run_promote)
    promote.add_argument("worker", metavar="WORKER", help=_WORKER_HELP)
    forget = subcommands.add("forget", "stop keeping history for as long as a retired worker asked", run_forget)
    forget.add_argument("worker", metavar="WORKER", help="name of a worker that has exited")


def run_ls(host: CommandHost, args: Namespace, out: Output) -> None:
    now = host.now
    rows = host.perform(workers.ls, ended_within=args.ended or 0).workers
    empty = ""
    if not rows:
        start = WorkerAdvice(host.store.insights).worker_for()
        empty = f"no worker is running on {host.settings.whole_url}; start one: {start}"
    out.records("workers", rows, columns(now), empty)


def columns(now: int) -> list[Column]:
    return [
        Column("worker", lambda worker: worker.name, flexible=True),
        Column("session", lambda worker: str(worker.id)[:8], optional=True),
        Column("state", lambda worker: worker.state),
        Column("seat", _seat, flexible=True, optional=True),
        Column("queues", lambda worker: ",".join(worker.queues) or "all", flexible=True, optional=True),
        Column("running", lambda worker: f"{worker.held}/{worker.slots}", right=True),
        Column("done", lambda worker: f"{worker.done:,}", right=True),
        Column("failed", lambda worker: f"{worker.failed:,}", right=True),
        Column("renewed", lambda worker: ago(worker.renewed_at, now), right=True),
        Column("lease", lambda worker: f"{worker.lease_seconds:g}s", right=True, optional=True),
        Column("memory", lambda worker: size(worker.rss_bytes) if worker.rss_bytes else "", right=True, optional=True),
        Column("up", lambda worker: ago(worker.started_at, now), right=True, optional=True),
    ]


def _seat(worker: WorkerInfo) -> str:
    waits = worker.state == "standby" and worker.seat_holder
    return f"{worker.seat} ({worker.seat_holder} has it)" if waits else worker.seat


def run_promote(host: CommandHost, args: Namespace, out: Output) -> None:
    (promoted,) = _workers_by_session(host, host.perform(workers.promote, worker=args.worker).sessions)
    out.records("workers", [promoted], columns(host.now))
    holder = promoted.seat_holder
    handover = f"; {holder} finishes its running jobs, and starts no more" if holder else ""
    out.info(f"{promoted.name} gets the seat {promoted.seat} within a second{handover}")


def run_forget(host: CommandHost, args: Namespace, out: Output) -> None:
    forgotten = host.perform(workers.forget, worker=args.worker)
    out.record(forgotten, lambda: [f"forgot the retention of {plural(len(forgotten.sessions), 'exited worker')}"])


def _request_shutdown(
    action: str, operation: Operation[Asked], host: CommandHost, args: Namespace, out: Output
) -> None:
    if bool(args.workers) == args.all:
        raise UsageError("Give either the names of workers or --all, but not both.")
    live = [str(worker.id) for worker in host.perform(workers.ls).workers if worker.live]
    if not (named := args.workers or live):
        out.records("workers", [], columns(host.now))
        out.info(f"no worker is running, so there is none to {action}")
        return
    session_ids = [session for name in named for session in host.perform(operation, worker=name).sessions]
    rows = _workers_by_session(host, session_ids)
    now = host.now
    out.records("workers", rows, columns(now))
    out.info(f"asked {plural(len(rows), 'worker')} to {action}; each notices within a second or with its next renewal")


def _workers_by_session(host: CommandHost, sessions: Sequence[UUID]) -> list[WorkerInfo]:
    return [worker for worker in host.perform(workers.ls).workers if worker.id in sessions]


def configure_leases(parser: Parser) -> None:
    parser.set_store_handler(run_leases)
    parser.add_argument("--limit", type=positive_int, default=200, help="list at most this many (200, up to 1000)")
    parser.add_argument("--expired", action="store_true", help="only jobs whose lease has lapsed")


def run_leases(host: CommandHost, args: Namespace, out: Output) -> None:
    now = host.now
    leases = host.perform(workers.leases, limit=MAX_LEASES if args.expired else min(args.limit, MAX_LEASES)).leases
    rows = [lease for lease in leases if lease.expired or not args.expired][: args.limit]
    columns = [
        Column("job", lambda lease: lease.job_id),
        Column("task", lambda lease: lease.task, flexible=True),
        Column("queue", lambda lease: lease.queue, flexible=True, optional=True),
        Column("worker", lambda lease: lease.worker, flexible=True),
        Column("attempt", lambda lease: lease.claim, right=True, optional=True),
        Column("running for", lambda lease: ago(lease.claimed_at, now), right=True),
        Column("lease", lambda lease: lease_left(lease, now), right=True),
        Column("progress", _progress, flexible=True),
    ]
    out.records("leases", rows, columns, "found no lapsed lease" if args.expired else "no job is running")
    if not args.expired and any(lease.expired for lease in rows):
        out.info("some leases have lapsed; live workers requeue those jobs automatically, or run: relet recover")
    for name in sorted({lease.worker for lease in rows if lease.waits_for_lock}):
        out.info(f"worker {name} {LOCKED_OUT}; see: relet status")


def lease_left(lease: LeaseInfo, now: int) -> str:
    """Return the time until a lease ends, or the reason why that time has passed."""
    if lease.expired:
        return "lapsed"
    return "locked out" if lease.waits_for_lock else ago(lease.locked_until, now)


def _progress(lease: LeaseInfo) -> str:
    percent = "" if lease.progress is None else f"{lease.progress:.0f} % "
    return f"{percent}{lease.message or ''}".strip()


def configure_recover(parser: Parser) -> None:
    parser.set_store_handler(run_recover)
    parser.add_argument("--dry-run", action="store_true", help="show whose jobs would be requeued, and change nothing")


def run_recover(host: CommandHost, args: Namespace, out: Output) -> None:
    """Requeue the jobs of workers whose lease has lapsed, without waiting for another worker to do so."""
    if args.dry_run:
        lapsed = [worker for worker in host.perform(workers.ls).workers if worker.state == "lapsed"]
        out.records("workers", lapsed, columns(host.now), "no lease has lapsed", dry_run=True)
        return
    recovered = host.perform(workers.recover).recovered
    recovered_columns = [
        Column("worker", lambda session: session.worker, flexible=True),
        Column("session", lambda session: str(session.id)[:8]),
        Column("returned", lambda session: session.returned, right=True),
        Column("dead", lambda session: session.dead, right=True),
        Column("cancelled", lambda session: session.cancelled, right=True),
    ]
    out.records("reclaimed", recovered, recovered_columns, "no lease had lapsed; nothing to do")
    if recovered:
        returned = sum(session.returned for session in recovered)
        dead = sum(session.dead for session in recovered)
        cancelled = sum(session.cancelled for session in recovered)
        out.info(f"{plural(returned, 'job')} returned to their queues, {dead} dead, {cancelled} cancelled")
