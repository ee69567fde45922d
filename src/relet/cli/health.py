"""`relet health`: which queues and workers are healthy, and why not."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator

from relet.cli.exits import Exit
from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.parser import Parser
from relet.cli.safe import safe
from relet.cli.table import Column, laid_out
from relet.operations import health
from relet.records.health import Health, QueueHealth, WorkerHealth
from relet.records.words import ago, percent, uptime


def configure(parser: Parser) -> None:
    parser.uses_store(run)


def run(at: CommandHost, _args: Namespace, out: Output) -> int:
    now, found = at.now, at.do(health.show)
    out.record(found, lambda: _lines(found, now, out))
    return Exit.OK if found.healthy else Exit.UNHEALTHY


def _lines(found: Health, now: int, out: Output) -> Iterator[str]:
    how = "healthy" if found.healthy else out.style.paint(f"not healthy: {safe(found.because)}", "31")
    since = f", for {ago(found.since, now)}" if found.since else ""
    yield f"{how}{since}"
    if up := uptime(found.uptime_day, found.uptime_since, now):
        yield out.style.dim(f"queues were served for {up}, for {percent(found.uptime_month)} of 30 days")
    for records, columns in ((found.queues, _queues(now)), (found.workers, _workers(now))):
        if records:
            yield from ("", *laid_out(records, columns, out.style, out.width))


def _queues(now: int) -> list[Column]:
    return [
        Column("queue", lambda one: one.name, flexible=True),
        *_standing(now),
        Column("ready", lambda one: one.ready, right=True),
        Column("running", lambda one: one.running, right=True),
        Column("failed", lambda one: one.failed, right=True),
        Column("rate", lambda one: f"{one.failure_rate:.1%}", right=True),
        _why(),
    ]


def _workers(now: int) -> list[Column]:
    return [
        Column("worker", lambda one: one.name, flexible=True),
        *_standing(now),
        Column("running", lambda one: one.running, right=True),
        Column("failed", lambda one: one.total_failed, right=True),
        _why(),
    ]


def _standing(now: int) -> list[Column]:
    return [Column("health", _health), Column("for", lambda one: ago(one.since, now), right=True, spare=True)]


def _health(one: QueueHealth | WorkerHealth) -> str:
    return "healthy" if one.healthy else "not healthy"


def _why() -> Column:
    return Column("why", lambda one: one.because, flexible=True)
