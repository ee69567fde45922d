"""Turn the rows that SQL clients insert into the table `inbox` into jobs. Invalid rows become dead letters."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager
from functools import partial

import msgspec

from relet.errors import NotFound, Refused, UniqueConflict, UsageError
from relet.job.job import NewJob
from relet.job.run_stats import RunResult
from relet.job.state import State
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Tx
from relet.store.db.script import run_script
from relet.store.dependencies.consequences import record_uncounted
from relet.store.dependencies.notify_events import record_notify_events
from relet.store.jobs.enqueue import enqueue_in
from relet.store.jobs.insert_params import job_params
from relet.store.port.inbox import (
    NEWER_CODE,
    NEWER_CODE_WAIT_US,
    InboxBatch,
    InboxGroup,
    InboxJobBuilder,
    InboxRejection,
    InboxRow,
    NeedsNewerCode,
    TriedRows,
)
from relet.store.port.isolation import Selection

_NO_SESSION = bytes(16)
_REFUSALS = (Refused, NotFound, UsageError)


class InboxMethods(StoreMethods):
    """The store method that creates jobs from the rows that SQL clients insert into the table `inbox`."""

    def process_inbox(self, builder: InboxJobBuilder, limit: int, tried: TriedRows | None = None) -> InboxBatch:
        tried = tried or TriedRows()
        batches = self._write_batch("inbox rows", partial(_process_rows, builder, tried), limit)
        return InboxBatch(
            sum(batch.rows for batch in batches),
            [rejection for batch in batches for rejection in batch.rejections],
            any(batch.is_busy for batch in batches),
            max((batch.tried for batch in batches if batch.tried != tried), default=tried),
            [row for batch in batches for row in batch.postponed],
        )


class InboxReading(StoreMethods):
    """Summarizes the table `inbox`, into which other programs insert rows to enqueue jobs with plain SQL."""

    def inbox(self, cap: int) -> list[InboxGroup]:
        return [
            InboxGroup(task.decode(errors="replace") if isinstance(task, bytes) else task, *rest)
            for task, *rest in self._read_rows("inbox_groups", cap=cap)
        ]


def _process_rows(builder: InboxJobBuilder, tried: TriedRows, tx: Tx, selection: Selection) -> InboxBatch:
    ((is_locked, now),) = tx.all("inbox_lock")
    if not is_locked:
        return InboxBatch(0, is_busy=True, tried=tried)
    overdue_at = now - NEWER_CODE_WAIT_US
    # `inbox_rows` leaves out the rows that wait for a closed queue. If that queue reopens just afterwards, its newer
    # rows must not overtake them, so it counts as closed for this whole batch.
    were_closed = {name for (name,) in tx.all("inbox_closed_queues")}
    found = tx.all(
        "inbox_rows",
        tasks=msgspec.json.encode(builder.task_names).decode(),
        limit=selection.read_limit,
        marker=NEWER_CODE,
        id_after=tried.up_to_id,
        tried_at=tried.up_to_at,
        overdue_at=overdue_at,
    )
    rows = [InboxRow(*row) for row in selection.take(found, "inbox row")]
    jobs, errors, unknown = _build_jobs(builder, rows, overdue_at)
    waiting = _wait_for_closed_queues(tx, jobs, were_closed)
    errors |= _enqueue_each(tx, [(row, job) for row, job in jobs.items() if row not in waiting], waiting)
    rejections = [builder.reject(row, error) for row, error in errors.items()]
    if rejections:
        _write_dead_letters(tx, rejections)
    if done := [{"n": row.id} for row in rows if row not in waiting and row not in unknown]:
        tx.many("inbox_delete", done)
    postponed = [(row.task, what) for row, what in unknown.items() if row.waiting_since is None]
    tried = _wait_for_newer_code(tx, list(unknown), tried, now)
    if tried.up_to_at > now and len(found) < selection.read_limit:
        # The clock was set back, so a row that begins to wait now could look as if it had been tried.
        # Start again only after the last batch, or the waiting rows would block the rows behind them.
        tried = TriedRows()
    return InboxBatch(len(rows), rejections, tried=tried, postponed=postponed)


def _build_jobs(
    builder: InboxJobBuilder, rows: Sequence[InboxRow], overdue_at: int
) -> tuple[dict[InboxRow, NewJob], dict[InboxRow, Exception], dict[InboxRow, str]]:
    """Return the jobs of the valid rows, the errors of the invalid ones, and the unknown argument of each that must wait.

    A row that has waited for newer code since `overdue_at` or longer counts as invalid.
    """
    jobs: dict[InboxRow, NewJob] = {}
    errors: dict[InboxRow, Exception] = {}
    unknown: dict[InboxRow, str] = {}
    for row in rows:
        try:
            jobs[row] = builder.build(row)
        except NeedsNewerCode as need:
            if row.waiting_since is None or row.waiting_since > overdue_at:
                unknown[row] = need.unknown
            else:
                errors[row] = need.error
        except Exception as error:  # noqa: BLE001  a user's own types may raise anything while they are constructed
            errors[row] = error
    return jobs, errors, unknown


def _wait_for_newer_code(tx: Tx, rows: Sequence[InboxRow], tried: TriedRows, now: int) -> TriedRows:
    """Mark these rows, which are sorted by id, to wait for newer code. Return the rows that the worker has now tried."""
    if not rows:
        return tried
    if new := [{"n": row.id, "marker": NEWER_CODE, "since_at": now} for row in rows if row.waiting_since is None]:
        tx.many("inbox_wait_for_newer_code", new)
    latest = max(now if row.waiting_since is None else row.waiting_since for row in rows)
    return TriedRows(rows[-1].id, max(latest, tried.up_to_at))


def _wait_for_closed_queues(tx: Tx, jobs: dict[InboxRow, NewJob], were_closed: set[str]) -> set[InboxRow]:
    """Return the inbox rows whose queue is closed or is in `were_closed`, and mark them to wait until it is open.

    SQL clients insert these rows into the table `inbox` in order to enqueue jobs.
    """
    queues = [{"queue": name} for name in sorted({job.queue for job in jobs.values()})]
    closed = {name for name, by, _, _ in tx.each("enqueue_closed", queues) if by is not None} if queues else set[str]()
    waiting = {row for row, job in jobs.items() if job.queue in closed or job.queue in were_closed}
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
    if to_notify := {job.id: State.DEAD for job in jobs if job.options.notify is not None}:
        run_script(tx, record_notify_events(to_notify))
