"""Detect workers whose event loop is blocked by an async task, and tell which waits that explains."""

from __future__ import annotations

from collections.abc import Sequence

from relet.formats.ids import id_text
from relet.operations.problems.kinds import Kind, Problem, Problems, page_of
from relet.operations.problems.snapshot import Snapshot
from relet.records.formatting import to_epoch_us
from relet.rules.monitoring.blocked_loop import BlockedLoop
from relet.runtime.clock import MINUTE
from relet.store.port.problems import RunningJob


def blocked_loops(snapshot: Snapshot) -> Problems:
    """Report each block. It alerts after `alert_after` or the job's timeout, and is critical if jobs wait that long too."""
    for loop in snapshot.blocked_loops:
        job_id = loop.culprit.job_id
        quiet = snapshot.is_recent(loop.since_at) or any(
            run.id == job_id and run.worker == loop.worker and snapshot.is_working(run) for run in snapshot.runs
        )
        advice = loop.advice
        if job_id:
            advice += f"; if the job blocks the new worker too: relet jobs cancel {id_text(job_id)}, and restart again"
        yield Problem(
            Kind.WORKER_HUNG,
            _subject(loop),
            "critical" if not quiet and _jobs_wait(snapshot, loop) else "warning",
            loop.describe(snapshot.now),
            advice,
            loop.since_at,
            page_of("workers", loop.worker),
            quiet=quiet,
            advisory=True,
        )


def loops_holding_runs(snapshot: Snapshot, runs: Sequence[RunningJob]) -> tuple[str, ...]:
    """Return the problem keys of the blocks that keep any of these runs from going on."""
    loops = (loop for loop in snapshot.blocked_loops if any(loop.holds_up(run.worker, run.task) for run in runs))
    return tuple(Kind.WORKER_HUNG.key(_subject(loop)) for loop in loops)


def loops_holding_queue(snapshot: Snapshot, queue: str, since_at: int) -> tuple[str, ...]:
    """Return the problem keys of the blocks that explain why the jobs of a queue have waited since a time.

    A block that began much later does not. Otherwise each block would send the alert of an old backlog again.
    """
    loops = (
        loop for loop in snapshot.blocked_loops if loop.since_at < since_at + MINUTE and _serves(snapshot, loop, queue)
    )
    return tuple(Kind.WORKER_HUNG.key(_subject(loop)) for loop in loops)


def _subject(loop: BlockedLoop) -> str:
    """Differ from the subject of a worker that hangs as a whole, which explains the wait of any job."""
    return f"{loop.worker}/loop"


def _jobs_wait(snapshot: Snapshot, loop: BlockedLoop) -> bool:
    return any(
        not (queue.paused_at or snapshot.is_recent(to_epoch_us(queue.oldest_ready_at)))
        for queue in snapshot.queues
        if queue.oldest_ready_at and _serves(snapshot, loop, queue.name)
    )


def _serves(snapshot: Snapshot, loop: BlockedLoop, queue: str) -> bool:
    return any(worker.name == loop.worker and worker.serves(queue) for worker in snapshot.workers)
