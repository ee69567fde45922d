"""Report on the health of queues and workers.

`relet health` shows the current state, `relet uptime` the history, and `relet scale-hint` the number of workers needed.
"""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator

from relet.cli.exits import Exit
from relet.cli.host import CommandHost
from relet.cli.output import Column, Output, format_table
from relet.cli.parser import Parser, positive_int
from relet.formats.duration import format_us, to_us
from relet.operations import health
from relet.records.formatting import ago, percent, plural, short_time, to_epoch_us, uptime
from relet.records.health import Health, QueueUptime, Uptimes
from relet.records.record import safe_text
from relet.rules.monitoring.uptime import OBJECTIVE
from relet.runtime.clock import DAY, MINUTE, SECOND

_REASON_COLUMN = Column("why", lambda one: one.because, flexible=True)


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)


def run(host: CommandHost, _args: Namespace, out: Output) -> int:
    now = host.now
    report = host.perform(health.show)
    out.record(report, lambda: _health_lines(report, now, out))
    return Exit.OK if report.healthy else Exit.UNHEALTHY


def _health_lines(report: Health, now: int, out: Output) -> Iterator[str]:
    verdict = "healthy" if report.healthy else out.style.paint(f"not healthy: {safe_text(report.because)}", "31")
    since = f", for {ago(report.since, now)}" if report.since else ""
    yield f"{verdict}{since}"
    if up := uptime(report.uptime_day, report.uptime_since, now):
        yield out.style.dim(f"queues were served for {up}, for {percent(report.uptime_month)} of 30 days")
    yield from out.table_below(report.queues, _queue_columns(now))
    yield from out.table_below(report.workers, _worker_columns(now))


def _queue_columns(now: int) -> list[Column]:
    return [
        Column("queue", lambda queue: queue.name, flexible=True),
        *_health_columns(now),
        Column("ready", lambda queue: queue.ready, right=True),
        Column("running", lambda queue: queue.running, right=True),
        Column("failed", lambda queue: queue.failed, right=True),
        Column("rate", lambda queue: f"{queue.failure_rate:.1%}", right=True),
        _REASON_COLUMN,
    ]


def _worker_columns(now: int) -> list[Column]:
    return [
        Column("worker", lambda worker: worker.name, flexible=True),
        *_health_columns(now),
        Column("running", lambda worker: worker.running, right=True),
        Column("failed", lambda worker: worker.total_failed, right=True),
        _REASON_COLUMN,
    ]


def _health_columns(now: int) -> list[Column]:
    return [
        Column("health", lambda row: "healthy" if row.healthy else "not healthy"),
        Column("for", lambda row: ago(row.since, now), right=True, optional=True),
    ]


def configure_uptime(parser: Parser) -> None:
    parser.set_store_handler(run_uptime)
    parser.add_argument(
        "--objective",
        metavar="PERCENT",
        type=float,
        default=OBJECTIVE,
        help=f"the share of time in which a queue should have a worker ({OBJECTIVE:g})",
    )


def run_uptime(host: CommandHost, args: Namespace, out: Output) -> None:
    now = host.now
    report = host.perform(health.uptime, objective=args.objective)
    out.record(report, lambda: _uptime_lines(report, now, out))


def _uptime_lines(report: Uptimes, now: int, out: Output) -> Iterator[str]:
    if not report.queues:
        yield "no worker has monitored any queue yet"
        return
    yield from format_table(report.queues, _uptime_columns(now), out.style, out.width)
    if report.together is not None:
        day = report.together.day
        yield out.style.dim(f"all together: {uptime(day.part, day.since, now)}")
    yield out.style.dim(f"left: the remaining downtime that a {report.objective:g} % objective allows in 30 days")


def _uptime_columns(now: int) -> list[Column]:
    return [
        Column("queue", lambda queue: queue.name, flexible=True),
        Column("day", lambda queue: percent(queue.day.part), right=True),
        Column("week", lambda queue: percent(queue.week.part), right=True),
        Column("month", lambda queue: percent(queue.month.part), right=True),
        Column("left", lambda queue: format_us(round(queue.month.left_seconds) * SECOND), right=True),
        Column("since", lambda queue: _monitored_since(queue, now), right=True, optional=True),
        Column("last outage", lambda queue: _last_outage(queue, now), flexible=True),
    ]


def _monitored_since(queue: QueueUptime, now: int) -> str:
    """Return when monitoring of the queue began, or "" if that was more than 30 days ago."""
    since = queue.month.since
    return "" if since is None or now - to_epoch_us(since) > 30 * DAY - MINUTE else short_time(since, now)


def _last_outage(queue: QueueUptime, now: int) -> str:
    if queue.down_at is None:
        return ""
    when = ago(queue.down_at, now)
    if queue.served:
        return f"{when} ago: {queue.because}"
    return f"{'now' if queue.down else 'idle'}, for {when}: {queue.because}"


def configure_scale(parser: Parser) -> None:
    parser.set_store_handler(run_scale)
    parser.add_argument("-q", "--queue", metavar="QUEUE", default="", help="only for this queue")
    parser.add_argument("--within", metavar="DURATION", default="30s", help="how long a job should wait at most (30s)")
    parser.add_argument(
        "--slots",
        metavar="N",
        type=positive_int,
        default=0,
        help="slots of each worker (default: as the current workers have)",
    )


def run_scale(host: CommandHost, args: Namespace, out: Output) -> None:
    to_us(args.within, name="--within")
    hint = host.perform_with_args(health.scale)
    run_us = round(hint.run_seconds * SECOND)
    waited_us = round(hint.oldest_seconds * SECOND)
    facts = [
        ("wanted", f"{plural(hint.wanted, 'worker')} of {plural(hint.slots, 'slot')}"),
        ("current", hint.workers),
        ("ready", f"{hint.ready:,}" + (f", the oldest for {format_us(waited_us)}" if hint.ready else "")),
        ("due", "delayed work that only a worker can make ready" if hint.has_due_work else ""),
        ("running", f"{hint.running:,}" + (f"; a run takes {format_us(run_us)}" if run_us else "")),
    ]
    out.record(hint, lambda: out.key_values(facts))
