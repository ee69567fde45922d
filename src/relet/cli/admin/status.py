"""`relet status`: summarize jobs, queues, workers and problems on one screen."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator
from shlex import quote

from relet.cli.admin import breakers, queues, workers
from relet.cli.host import CommandHost
from relet.cli.output import Column, Output
from relet.cli.parser import Parser
from relet.cli.target import warn_about_sqlite_library
from relet.operations import status
from relet.records.formatting import ago, plural, to_epoch_us
from relet.records.queues import HeldJobs
from relet.records.record import Record, safe_text
from relet.records.status import ScheduleCounts, Status
from relet.settings import Settings
from relet.store.open import sqlite_file
from relet.store.port.rows import HeldBy

_COLOURS = {"critical": "31", "warning": "33", "info": "2"}
_COMMANDS: dict[HeldBy, str] = {
    "shared_limit": "relet limits show {name}",
    "keyed_limit": "relet limits show {name}",
    "order_key": "relet lines ls",
    "schedule": "relet routines ls",
    "queue_pause": "relet why {queue}",
    "queue_limit": "relet queues limit {queue}",
    "breaker": "relet breakers show {name}",
    "customer": "relet customers holds",
}
"""The command that shows each cause of held jobs."""


class _HeldRow(Record, frozen=True):
    queue: str
    held: HeldJobs


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)


def run(host: CommandHost, _args: Namespace, out: Output) -> None:
    report = host.perform(status.show)
    out.record(report, lambda: lines(report, host.settings, out))
    warn_about_sqlite_library(host.settings, out)


def lines(report: Status, settings: Settings, out: Output) -> Iterator[str]:
    now = to_epoch_us(report.now)
    # Two processes can open different files by the same relative path.
    yield out.style.dim(safe_text(settings.whole_url if sqlite_file(settings.url) else report.url))
    shown = [(state, count) for state, count in report.counts.items() if count or state in ("ready", "running")]
    yield "   ".join(f"{queues.format_count(count)} {out.style.state(state)}" for state, count in shown)
    yield from _schedule_summary(report.schedules)
    yield from out.table_below(report.queues, queues.columns(now, report.breakers))
    yield from _held_table(report, out)
    yield from out.table_below(report.workers, workers.columns(now))
    yield from out.table_below(report.breakers, breakers.columns(now))
    yield "" if any(problem.severity != "info" for problem in report.problems) else "nothing needs attention"
    for problem in report.problems:
        severity = out.style.paint(f"{problem.severity:<8}", _COLOURS[problem.severity])
        since = out.style.dim(f" (for {ago(min(problem.since, report.now), now)})") if problem.since else ""
        yield f"{severity}  {problem.what}{since}"
        yield from (f"{'':10}- {effect}" for effect in problem.effects)
        yield f"{'':10}Next: {out.style.bold(safe_text(problem.next))}"
        if silence := problem.silence:
            note = f"Silenced by {silence.created_by}, ends {ago(silence.until, now)}: {silence.reason}"
            yield f"{'':10}{out.style.dim(safe_text(note))}"
        elif problem.severity != "info":
            yield f"{'':10}{out.style.dim(f'Key: {safe_text(problem.key)}')}"


def _held_table(report: Status, out: Output) -> list[str]:
    """Format one row for each queue and each cause that holds back some of its jobs."""
    now = to_epoch_us(report.now)
    rows = [_HeldRow(queue.name, held) for queue in report.queues for held in queue.held]
    columns = [
        Column("queue", lambda row: row.queue, flexible=True),
        Column("held back by", lambda row: row.held.held_by),
        Column("jobs", lambda row: queues.format_count(row.held.jobs), right=True),
        Column("longest wait", lambda row: ago(row.held.since, now), right=True),
        Column("see", lambda row: _COMMANDS[row.held.cause].format(name=quote(row.held.name), queue=quote(row.queue))),
        Column("task of the oldest", lambda row: row.held.task, flexible=True, optional=True),
    ]
    return out.table_below(rows, columns)


def _schedule_summary(counts: ScheduleCounts) -> Iterator[str]:
    if counts.total:
        held = [
            (counts.disabled, "disabled"),
            (counts.paused, "paused"),
            (counts.waiting, "waiting for others"),
        ]
        words = [plural(counts.total, "routine or schedule", "routines and schedules")]
        yield ", ".join(words + [f"{count:,} {word}" for count, word in held if count])
