"""The summary and exit status of `relet worker --burst`, which runs the due jobs and then exits."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing
from typing import TYPE_CHECKING

from relet.cli.exits import CommandError, Exit
from relet.cli.output import Output
from relet.formats.duration import format_us
from relet.formats.moment import from_at_or_none
from relet.job.steps import FOREVER_US
from relet.operations.webhook_queue import without_deliveries
from relet.records.formatting import clock, plural
from relet.records.workers import BurstSummary
from relet.rules.monitoring.run_stats import RunResult
from relet.runtime.clock import MS, SECOND
from relet.store.db.copies import COPY_ADVICE, IS_COPY

if TYPE_CHECKING:
    from relet.app import App
    from relet.work.burst import Burst
    from relet.work.worker import Worker


def report_burst(app: App, burst: Burst, workers: Sequence[Worker], took_us: int, out: Output) -> Exit:
    """Print how many jobs `relet worker --burst` ran and how many are left, and return the exit status."""
    check_store_answered(burst)
    summary = _summarize(app, burst, workers, took_us)
    out.record(summary, lambda: _lines(summary, app.settings.queues))
    return Exit.UNFINISHED if not summary.complete else Exit.JOB_FAILED if summary.dead else Exit.OK


def check_store_answered(burst: Burst) -> None:
    """Raise CommandError if `relet worker --burst` stopped early because the store kept failing or is a copy."""
    if burst.store_is_copy:
        raise CommandError(Exit.REFUSED, IS_COPY, f"Next: {COPY_ADVICE}")
    if burst.store_failed:
        raise CommandError(
            Exit.UNREACHABLE,
            f"the store has been failing for {format_us(burst.patience_us)}, so the worker gave up",
            "Jobs that are due may be left. They stay in the store for the next worker.",
            "Next: relet doctor",
        )


def _summarize(app: App, burst: Burst, workers: Sequence[Worker], took_us: int) -> BurstSummary:
    runs = sum((Counter(worker.run_results()) for worker in workers), Counter[RunResult]())
    wanted = app.settings.queues
    with closing(app.open_store()) as store:
        queues = [
            without_deliveries(store, queue)
            for queue in store.insights.queues()
            if not wanted or "*" in wanted or queue.name in wanted
        ]
        # Ignore due times in the far future, which are placeholders for flows that wait without a timeout.
        never = store.now() + FOREVER_US // 2
        due_times = [at for at in (store.next_start(), store.next_firing()) if at is not None and at < never]
    return BurstSummary(
        complete=burst.is_complete,
        seconds=took_us // MS * MS / SECOND,
        succeeded=runs[RunResult.SUCCEEDED],
        retried=runs[RunResult.FAILED],
        dead=runs[RunResult.DEAD],
        cancelled=runs[RunResult.CANCELLED],
        ready=sum(queue.ready for queue in queues),
        scheduled=sum(queue.scheduled for queue in queues),
        waiting=sum(queue.waiting for queue in queues),
        running=sum(queue.running for queue in queues),
        paused_queues=tuple(queue.name for queue in queues if queue.paused_at is not None and queue.ready),
        next_due_at=from_at_or_none(min(due_times, default=None)),
    )


def _lines(summary: BurstSummary, queues: Collection[str]) -> Iterator[str]:
    ran = [f"{plural(summary.succeeded, 'job')} succeeded"]
    ran += _counted((summary.dead, "failed permanently"), (summary.cancelled, "cancelled"))
    ran += [f"{plural(summary.retried, 'attempt')} failed with retries left"] if summary.retried else []
    yield f"{'finished' if summary.complete else 'interrupted'} after {summary.seconds:.1f}s: {', '.join(ran)}"
    left = _counted(
        (summary.ready, "ready"),
        (summary.scheduled, "due later"),
        (summary.waiting, "waiting for other jobs or a limit"),
        (summary.running, "running on other workers"),
    )
    yield f"jobs left: {', '.join(left) or 'none'}"
    if summary.paused_queues:
        yield f"paused queues with ready jobs: {', '.join(summary.paused_queues)}"
    if summary.next_due_at is not None:
        label = "next due in any queue" if queues else "next due"
        yield f"{label}: {clock(summary.next_due_at)}"
    if summary.dead:
        yield "see the failures: relet dead ls"
    if summary.ready and summary.complete:
        yield "see why a ready job did not run: relet why JOB"


def _counted(*counts: tuple[int, str]) -> list[str]:
    return [f"{count:,} {label}" for count, label in counts if count]
