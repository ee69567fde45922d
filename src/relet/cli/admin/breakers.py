"""`relet breakers`: list, show, open, close and reset circuit breakers."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator
from functools import partial

from relet.cli.host import CommandHost
from relet.cli.output import Column, Output
from relet.cli.parser import Parser, Subcommands
from relet.job.stored_texts import AUTOMATIC
from relet.operations import breakers
from relet.operations.operation import Operation
from relet.records.breakers import BreakerStatus
from relet.records.formatting import ago, clock, plural


def configure(parser: Parser) -> None:
    subcommands = Subcommands(parser)
    subcommands.add("ls", "list circuit breakers, with their states", run_ls)
    show = subcommands.add("show", "show one breaker", run_show)
    show.add_argument("name", help="name of a breaker: stripe, task:shop.charge, queue:billing")
    opens = subcommands.add(
        "open",
        "open breakers, so that nothing passes until they are closed",
        partial(run_action, "opened", breakers.trip),
    )
    opens.add_argument("--for", dest="span", metavar="DURATION", help="only for this long; then trial runs begin")
    opens.add_argument("--reason", default="", help="a reason, which `relet why` shows")
    closes = subcommands.add(
        "close", "close breakers, so that everything passes again", partial(run_action, "closed", breakers.close)
    )
    reset = subcommands.add(
        "reset", "close breakers, and reset their trip counts", partial(run_action, "reset", breakers.reset)
    )
    for subparser in (opens, closes, reset):
        subparser.add_argument("names", nargs="+", metavar="NAME", help="name of a breaker")


def run_ls(host: CommandHost, _args: Namespace, out: Output) -> None:
    statuses = host.perform(breakers.ls).breakers
    out.records("breakers", statuses, columns(host.now), "no worker has declared a circuit breaker")


def columns(now: int) -> list[Column]:
    return [
        Column("breaker", lambda breaker: breaker.name, flexible=True),
        Column("state", lambda breaker: breaker.state),
        Column("since", lambda breaker: ago(breaker.opened_at, now), right=True),
        Column("next probe", lambda breaker: _next_probe(breaker, now), right=True),
        Column("failures", lambda breaker: breaker.failures or "", right=True),
        Column("trips", lambda breaker: breaker.trips or "", right=True),
        Column("why", _open_reason, flexible=True, optional=True),
    ]


def _next_probe(breaker: BreakerStatus, now: int) -> str:
    if breaker.state == "half-open":
        return f"{breaker.probes_out} running" if breaker.probes_out else "now"
    if breaker.state == "open" and breaker.probe_at is None:
        return "when closed"
    return ago(breaker.probe_at, now)


def _open_reason(breaker: BreakerStatus) -> str:
    if breaker.state == "closed":
        return ""
    by = "" if breaker.changed_by == AUTOMATIC else f"by {breaker.changed_by}"
    return ": ".join(filter(None, (by, breaker.because, breaker.last_error)))


def run_show(host: CommandHost, args: Namespace, out: Output) -> None:
    breaker = host.perform(breakers.show, name=args.name)
    now = host.now
    out.record(breaker, lambda: _detail_lines(out, breaker, now))


def _detail_lines(out: Output, breaker: BreakerStatus, now: int) -> Iterator[str]:
    yield f"{out.style.bold(out.safe_line(breaker.name))}  {breaker.state}"
    yield from out.key_values(
        [
            ("rule", breaker.rule),
            ("open since", clock(breaker.opened_at) if breaker.opened_at else ""),
            ("next probe", _next_probe(breaker, now) if breaker.state != "closed" else ""),
            ("because", breaker.because),
            ("last error", breaker.last_error),
            ("failures in a row", breaker.failures),
            ("trips", breaker.trips),
            ("changed", f"{clock(breaker.changed_at)} by {breaker.changed_by}"),
        ]
    )


def run_action(
    past_tense: str, operation: Operation[BreakerStatus], host: CommandHost, args: Namespace, out: Output
) -> None:
    """Run a command, such as open, on each named circuit breaker. If any name is unknown, nothing is changed."""
    for name in args.names:
        host.perform(breakers.show, name=name)
    statuses = [host.perform_with_args(operation, name=name) for name in args.names]
    out.records("breakers", statuses, columns(host.now), "")
    out.info(f"{past_tense} {plural(len(statuses), 'breaker')}; workers notice within a second")
