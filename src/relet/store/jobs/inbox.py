"""Turn the rows that SQL clients insert into the table `inbox` into jobs. Invalid rows become dead letters."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager
from functools import partial

import msgspec

from relet.errors import NotFound, Refused, UniqueConflict, UsageError
from relet.job.job import NewJob
from relet.job.run_stats import RunResult
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Tx
from relet.store.db.script import run_script
from relet.store.dependencies.consequences import record_uncounted
from relet.store.jobs.enqueue import enqueue_in
from relet.store.jobs.insert_params import job_params
from relet.store.port.inbox import InboxBatch, InboxGroup, InboxJobBuilder, InboxRejection, InboxRow
from relet.store.port.isolation import Selection

_NO_SESSION = bytes(16)
_REFUSALS = (Refused, NotFound, UsageError)


class InboxMethods(StoreMethods):
    """The store method that creates jobs from the rows that SQL clients insert into the table `inbox`."""

    def process_inbox(self, builder: InboxJobBuilder, limit: int) -> InboxBatch:
        batches = self._write_batch("inbox rows", partial(_process_rows, builder), limit)
        rejections = [rejection for batch in batches for rejection in batch.rejections]
        return InboxBatch(sum(batch.rows for batch in batches), rejections, any(batch.is_busy for batch in batches))


class InboxReading(StoreMethods):
    """Summarizes the table `inbox`, into which other programs insert rows to enqueue jobs with plain SQL."""

    def inbox(self, cap: int) -> list[InboxGroup]:
        return [
            InboxGroup(task.decode(errors="replace") if isinstance(task, bytes) else task, *rest)
            for task, *rest in self._read_rows("inbox_groups", cap=cap)
        ]


def _process_rows(builder: InboxJobBuilder, tx: Tx, selection: Selection) -> InboxBatch:
    if not tx.all("inbox_lock")[0][0]:
        return InboxBatch(0, is_busy=True)
    found = tx.all("inbox_rows", tasks=msgspec.json.encode(builder.task_names).decode(), limit=selection.read_limit)
    rows = [InboxRow(*row) for row in selection.take(found, "inbox row")]
    jobs: dict[InboxRow, NewJob] = {}
    errors: dict[InboxRow, Exception] = {}
    for row in rows:
        try:
            jobs[row] = builder.build(row)
        except Exception as error:  # noqa: BLE001  a user's own types may raise anything while they are constructed
            errors[row] = error
    waiting = _wait_for_closed_queues(tx, jobs)
    errors |= _enqueue_each(tx, [(row, job) for row, job in jobs.items() if row not in waiting], waiting)
    rejections = [builder.reject(row, error) for row, error in errors.items()]
    if rejections:
        _write_dead_letters(tx, rejections)
    if done := [{"n": row.id} for row in rows if row not in waiting]:
        tx.many("inbox_delete", done)
    return InboxBatch(len(rows), rejections)


def _wait_for_closed_queues(tx: Tx, jobs: dict[InboxRow, NewJob]) -> set[InboxRow]:
    """Return the inbox rows whose queue is closed, and mark them to wait until it reopens.

    SQL clients insert these rows into the table `inbox` in order to enqueue jobs.
    """
    queues = [{"queue": name} for name in sorted({job.queue for job in jobs.values()})]
    closed = {name for name, by, _, _ in tx.each("enqueue_closed", queues) if by is not None} if queues else set[str]()
    waiting = {row for row, job in jobs.items() if job.queue in closed}
    if waiting:
        tx.many("inbox_wait_for_queue", [{"n": row.id, "queue": jobs[row].queue} for row in waiting])
    return waiting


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


def _write_dead_letters(tx: Tx, rejections: Sequence[InboxRejection]) -> None:
    jobs = [rejection.job for rejection in rejections]
    tx.many("enqueue_job", [job_params(job) for job in (jobs if tx.cipher is None else tx.cipher.encrypt_jobs(jobs))])
    dead = [
        {"job_id": job.id, "session_id": _NO_SESSION, "task": job.task, "queue": job.queue}
        | {"error": error, "stack": details}
        for job, error, details in rejections
    ]
    tx.many("inbox_dead", dead)
    run_script(tx, record_uncounted((job.id, RunResult.DEAD) for job in jobs))
