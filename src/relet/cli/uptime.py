"""`relet uptime`: for how much of the time each queue had a worker that could work."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator

from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.parser import Parser
from relet.cli.table import Column, laid_out
from relet.job.duration import format_us
from relet.job.uptime import OBJECTIVE
from relet.operations import health
from relet.records.uptime import QueueUptime, Uptimes
from relet.records.words import ago, at_of, percent, since_when, uptime
from relet.runtime.clock import DAY, MINUTE, SECOND


def configure(parser: Parser) -> None:
    parser.uses_store(run)
    parser.add_argument(
        "--objective",
        metavar="PERCENT",
        type=float,
        default=OBJECTIVE,
        help=f"the share of time in which a queue should have a worker ({OBJECTIVE:g})",
    )


def run(at: CommandHost, args: Namespace, out: Output) -> None:
    now, found = at.now, at.do(health.uptime, objective=args.objective)
    out.record(found, lambda: _lines(found, now, out))


def _lines(found: Uptimes, now: int, out: Output) -> Iterator[str]:
    if not found.queues:
        yield "no worker has looked at any queue yet"
        return
    yield from laid_out(found.queues, _columns(now), out.style, out.width)
    if found.together is not None:
        day = found.together.day
        yield out.style.dim(f"all together: {uptime(day.part, day.since, now)}")
    yield out.style.dim(f"left: of the time without one that {found.objective:g} % allow in 30 days")


def _columns(now: int) -> list[Column]:
    return [
        Column("queue", lambda one: one.name, flexible=True),
        Column("day", lambda one: percent(one.day.part), right=True),
        Column("week", lambda one: percent(one.week.part), right=True),
        Column("month", lambda one: percent(one.month.part), right=True),
        Column("left", lambda one: format_us(round(one.month.left_seconds) * SECOND), right=True),
        Column("since", lambda one: _since(one, now), right=True, spare=True),
        Column("last outage", lambda one: _last(one, now), flexible=True),
    ]


def _since(one: QueueUptime, now: int) -> str:
    """When somebody began to look, if that was within the month."""
    since = one.month.since
    return "" if since is None or now - at_of(since) > 30 * DAY - MINUTE else since_when(since, now)


def _last(one: QueueUptime, now: int) -> str:
    if one.down_at is None:
        return ""
    when = ago(one.down_at, now)
    if one.served:
        return f"{when} ago: {one.because}"
    return f"{'now' if one.down else 'at rest'}, for {when}: {one.because}"
