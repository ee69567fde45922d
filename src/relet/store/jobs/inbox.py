"""Turn the rows that SQL clients insert into the table `inbox` into jobs. Invalid rows become dead letters."""

from __future__ import annotations

from collections.abc import Collection, Generator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import accumulate

import msgspec

from relet.errors import NotFound, Refused, UniqueConflict, UsageError
from relet.job.job import NewJob
from relet.job.state import State
from relet.rules.monitoring.run_stats import RunResult
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Row, Tx
from relet.store.db.script import run_script
from relet.store.dependencies.consequences import record_uncounted
from relet.store.dependencies.notify_events import record_notify_events
from relet.store.jobs.enqueue import enqueue_in
from relet.store.jobs.insert_params import job_params
from relet.store.port.inbox import (
    MAX_BATCH_BYTES,
    InboxBatch,
    InboxGroup,
    InboxJobBuilder,
    InboxRejection,
    InboxRow,
)
from relet.store.port.isolation import Selection

_NO_SESSION = bytes(16)
_REFUSALS = (Refused, NotFound, UsageError)


class InboxMethods(StoreMethods):
    """The store method that creates jobs from the rows that SQL clients insert into the table `inbox`."""

    def process_inbox(self, builder: InboxJobBuilder, limit: int) -> InboxBatch:
        """Turn up to `limit` of the oldest rows of the table `inbox` into jobs. Invalid rows become dead letters.

        A row whose queue is closed stays in the table, and is skipped until the queue reopens.
        """
        batches = self._write_batch("inbox rows", partial(_process_rows, builder), limit)
        return InboxBatch(
            sum(batch.rows for batch in batches),
            [rejection for batch in batches for rejection in batch.rejections],
            any(batch.is_busy for batch in batches),
            any(batch.has_more for batch in batches),
        )


class InboxReading(StoreMethods):
    """Summarizes the table `inbox`, into which other programs insert rows to enqueue jobs with plain SQL."""

    def inbox(self, cap: int) -> list[InboxGroup]:
        """Summarize the rows that SQL clients have inserted into the table `inbox` to enqueue jobs.

        Reads at most `cap` rows, oldest first, and groups them by task and reason for waiting. The longest-waiting
        group comes first.
        """
        return [
            InboxGroup(task.decode(errors="replace") if isinstance(task, bytes) else task, *rest)
            for task, *rest in self._read_rows("inbox_groups", cap=cap)
        ]


def _process_rows(builder: InboxJobBuilder, tx: Tx, selection: Selection) -> InboxBatch:
    ((is_locked,),) = tx.all("inbox_lock")
    if not is_locked:
        return InboxBatch(0, is_busy=True)
    # `inbox_rows` leaves out the rows that wait for a closed queue. If that queue reopens just afterwards, its newer
    # rows must not overtake them, so it counts as closed for this whole batch.
    were_closed = {name for (name,) in tx.all("inbox_closed_queues")}
    found = tx.all("inbox_rows", tasks=msgspec.json.encode(builder.task_names).decode(), limit=selection.read_limit)
    candidates = selection.take(found, "inbox row")
    chosen = selection.take(found, "inbox row", max_rows=_count_within_size(candidates))
    contents = tx.each("inbox_content", [{"n": row_id} for row_id, _ in chosen]) if chosen else []
    rows = sorted(InboxRow(*row) for row in contents)
    jobs, errors = _build_jobs(builder, rows)
    waiting = _wait_for_closed_queues(tx, jobs, were_closed)
    errors |= _enqueue_each(tx, [(row, job) for row, job in jobs.items() if row not in waiting], waiting)
    rejections = [builder.reject(row, error) for row, error in errors.items()]
    if rejections:
        write_dead_letters(tx, rejections)
    if done := [{"n": row.id} for row in rows if row not in waiting]:
        tx.many("inbox_delete", done)
    return InboxBatch(len(rows), rejections, has_more=len(chosen) < len(candidates) or len(chosen) >= selection.limit)


def _count_within_size(sizes: Sequence[Row]) -> int:
    """Return how many of these rows, each an id and a size, fit into one batch. A larger row forms a batch alone."""
    return max(1, sum(total <= MAX_BATCH_BYTES for total in accumulate(size for _, size in sizes)))


def _build_jobs(
    builder: InboxJobBuilder, rows: Sequence[InboxRow]
) -> tuple[dict[InboxRow, NewJob], dict[InboxRow, Exception]]:
    """Return the jobs of the valid rows, and the errors of the invalid ones."""
    jobs: dict[InboxRow, NewJob] = {}
    errors: dict[InboxRow, Exception] = {}
    for row in rows:
        try:
            jobs[row] = builder.build(row)
        except Exception as error:  # noqa: BLE001  a user's own types may raise anything while they are constructed
            # A traceback would keep the whole batch in memory until the next garbage collection.
            errors[row] = error.with_traceback(None)
    return jobs, errors


def _wait_for_closed_queues(tx: Tx, jobs: dict[InboxRow, NewJob], were_closed: set[str]) -> set[InboxRow]:
    """Return the inbox rows whose queue is closed or is in `were_closed`, and mark them to wait until it is open.

    SQL clients insert these rows into the table `inbox` in order to enqueue jobs.
    """
    closed = closed_among(tx, {job.queue for job in jobs.values()})
    waiting = {row for row, job in jobs.items() if job.queue in closed or job.queue in were_closed}
    if waiting:
        tx.many("inbox_wait_for_queue", [{"n": row.id, "queue": jobs[row].queue} for row in waiting])
    return waiting


def closed_among(tx: Tx, names: Collection[str]) -> set[str]:
    """Return those of these queues that refuse new jobs."""
    queues = [{"queue": name} for name in sorted(names)]
    return {name for name, by, _, _ in tx.each("enqueue_closed", queues) if by is not None} if queues else set()


def _enqueue_each(tx: Tx, jobs: Sequence[tuple[InboxRow, NewJob]], waiting: set[InboxRow]) -> dict[InboxRow, Exception]:
    """Enqueue the jobs that SQL clients have inserted into the table `inbox`, and return the error for each bad row.

    All jobs are first tried in one enqueue, in order. One bad job makes that fail, so the list is halved repeatedly to
    find it.

    A row whose queue has just been closed does not count as bad. It is added to `waiting` instead.
    """
    if not jobs:
        return {}
    try:
        with _undone_if_refused(tx):
            enqueue_in(tx, [job for _, job in jobs])
    except _REFUSALS as error:
        if half := len(jobs) // 2:
            return _enqueue_each(tx, jobs[:half], waiting) | _enqueue_each(tx, jobs[half:], waiting)
        if isinstance(error, UniqueConflict) or not isinstance(error, Refused):
            return {jobs[0][0]: error}
        waiting.add(jobs[0][0])
    return {}


@contextmanager
def _undone_if_refused(tx: Tx) -> Generator[None]:
    """Run the block in a savepoint, so that a refused enqueue rolls back only the block's writes.

    Any other error rolls back the whole transaction.
    """
    tx.connection.execute("savepoint relet_inbox")
    try:
        yield
    except _REFUSALS:
        tx.connection.execute("rollback to savepoint relet_inbox")
        tx.connection.execute("release savepoint relet_inbox")
        raise
    tx.connection.execute("release savepoint relet_inbox")


def write_dead_letters(tx: Tx, rejections: Sequence[InboxRejection]) -> None:
    """Store jobs that could not be enqueued as dead letters."""
    jobs = [rejection.job for rejection in rejections]
    tx.many("enqueue_job", [job_params(job) for job in (jobs if tx.cipher is None else tx.cipher.encrypt_jobs(jobs))])
    dead = [
        {"job_id": job.id, "session_id": _NO_SESSION, "task": job.task, "queue": job.queue}
        | {"error": error, "stack": details}
        for job, error, details in rejections
    ]
    tx.many("inbox_dead", dead)
    run_script(tx, record_uncounted((job.id, RunResult.DEAD) for job in jobs))
    if to_notify := {job.id: State.DEAD for job in jobs if job.options.notify is not None}:
        run_script(tx, record_notify_events(to_notify))
