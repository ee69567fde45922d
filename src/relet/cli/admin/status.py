"""`relet status`: summarize jobs, queues, workers and problems on one screen."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Iterator

from relet.cli.admin import breakers, queues, workers
from relet.cli.host import CommandHost
from relet.cli.output import Output
from relet.cli.parser import Parser
from relet.cli.target import warn_about_sqlite_library
from relet.operations import status
from relet.records.formatting import ago, plural, to_epoch_us
from relet.records.output import safe_text
from relet.records.status import ScheduleCounts, Status

_COLOURS = {"critical": "31", "warning": "33", "info": "2"}


def configure(parser: Parser) -> None:
    parser.set_store_handler(run)


def run(host: CommandHost, _args: Namespace, out: Output) -> None:
    report = host.perform(status.show)
    out.record(report, lambda: lines(report, out))
    warn_about_sqlite_library(host.settings, out)


def lines(report: Status, out: Output) -> Iterator[str]:
    """Format the status as lines of text."""
    now = to_epoch_us(report.now)
    yield out.style.dim(safe_text(report.url))
    shown = [(state, count) for state, count in report.counts.items() if count or state in ("ready", "running")]
    yield "   ".join(f"{queues.format_count(count)} {out.style.state(state)}" for state, count in shown)
    yield from _schedule_summary(report.schedules)
    yield from out.table_below(report.queues, queues.columns(now, report.breakers))
    yield from out.table_below(report.workers, workers.columns(now))
    yield from out.table_below(report.breakers, breakers.columns(now))
    yield "" if report.problems else "nothing needs attention"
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


def _schedule_summary(counts: ScheduleCounts) -> Iterator[str]:
    if counts.total:
        held = [
            (counts.disabled, "disabled"),
            (counts.paused, "paused"),
            (counts.waiting, "waiting for others"),
        ]
        words = [plural(counts.total, "routine or schedule", "routines and schedules")]
        yield ", ".join(words + [f"{count:,} {word}" for count, word in held if count])
