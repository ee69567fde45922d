"""Create the jobs that arrive through a table: the inbox of SQL clients, or the outbox of an application.

SQL clients insert rows into the table `inbox`, and an invalid row becomes a dead letter. The outbox is in the
application's database, from where workers relay its jobs and events.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Collection, Generator, Iterable, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import accumulate, groupby

import msgspec
from msgspec.structs import replace

from relet.errors import NotFound, Refused, UniqueConflict, UsageError
from relet.formats.envelope import key_of
from relet.job.job import NewJob
from relet.job.state import State
from relet.rules.monitoring.run_stats import RunResult
from relet.store.db.contention import StoreMethods, retry_transient
from relet.store.db.db_connection import Row, Tx, now_in, run_script
from relet.store.dependencies.consequences import record_notify_events, record_uncounted
from relet.store.jobs.enqueue import enqueue_in, lock_keys_ahead, save_aliases
from relet.store.jobs.insert_params import job_params
from relet.store.port.inbox import (
    MAX_BATCH_BYTES,
    MAX_WAIT_US,
    InboxBatch,
    InboxGroup,
    InboxJobBuilder,
    InboxRejection,
    InboxRow,
    OutboxEntry,
    OutboxStall,
)
from relet.store.port.isolation import Selection
from relet.store.port.values import Enqueued

# ── The inbox ──


_NO_SESSION = bytes(16)
_REFUSALS = (Refused, NotFound, UsageError)


class InboxMethods(StoreMethods):
    """The store method that creates jobs from the inbox."""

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
    """The query that summarizes the inbox."""

    def inbox(self, cap: int) -> list[InboxGroup]:
        """Group the oldest `cap` rows of the inbox by task and reason for waiting, the longest-waiting group first."""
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
    """Return the inbox rows whose queue is closed or is in `were_closed`, and mark them to wait until it is open."""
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
    """Enqueue the jobs of these inbox rows, and return the error for each bad row.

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
    tx.many("end_notice_add", [{"job_id": job.id} for job in jobs if job.options.handlers])
    if to_notify := {job.id: State.DEAD for job in jobs if job.options.notify is not None}:
        run_script(tx, record_notify_events(to_notify))


# ── The outbox ──


REPORTS = "outbox-stalls"
"""The key of the workers' reports among the store's expiring values."""


class OutboxMethods(StoreMethods):
    """The store methods with which workers relay the outbox, and clean up receipts."""

    @abstractmethod
    def _resolve_after_commit(self, jobs: Sequence[NewJob], answers: Sequence[Enqueued] = ()) -> None:
        """Check the dependencies and limits of jobs that were just committed."""

    @retry_transient
    def enqueue_relayed(self, entries: Mapping[str, OutboxEntry]) -> bool:
        """Write these entries in order, in one transaction, except those whose token (the key) was relayed before.

        Returns False, with nothing written, if another worker is relaying. Raises the errors of `enqueue`.
        """
        answers: list[Enqueued] = []
        with self._db.write() as tx:
            ((is_locked,),) = tx.all("inbox_lock")
            if not is_locked:
                return False
            now = now_in(tx)
            new = [_dated(entries[token], now) for token in _record_tokens(tx, entries)]
            if any(entry.event for entry in new):  # The events split the jobs into several enqueues.
                lock_keys_ahead(tx, [job for entry in new for job in entry.jobs])
            for event, group in groupby(new, lambda entry: entry.event):
                if event is None:
                    calls = list(group)
                    jobs = [job for call in calls for job in call.jobs]
                    written = enqueue_in(tx, jobs, [batch for call in calls for batch in call.batches])
                    run_script(tx, save_aliases(jobs, written))
                    answers += written
                else:
                    tx.many("outbox_event", [event._asdict() | {"said_at": next(group).made_at}])
        self._resolve_after_commit([job for entry in new for job in entry.jobs], answers)
        return True

    @retry_transient
    def reject_relayed(self, token: str, entry: OutboxEntry, error: str) -> bool:
        """Store an entry's jobs as dead letters. Returns False if the token was relayed before."""
        jobs = [replace(job, options=replace(job.options, batch=None)) for job in entry.jobs]
        with self._db.write() as tx:
            if not _record_tokens(tx, [token]):
                return False
            write_dead_letters(tx, [InboxRejection(job, error, "") for job in jobs])
        return True

    @retry_transient
    def closed_queues(self, names: Collection[str]) -> set[str]:
        """Return those of these queues that refuse new jobs."""
        with self._db.read() as tx:
            return closed_among(tx, names)

    @retry_transient
    def rounds_of_open_jobs(self, job_ids: Sequence[bytes]) -> dict[bytes, int]:
        """Return those of these jobs that exist and have not succeeded, each with its flow's round or else 0."""
        with self._db.read() as tx:
            return dict(tx.each("receipt_job", [{"job_id": job_id} for job_id in job_ids]))

    def report_outbox(self, reporter: str, stall: OutboxStall, keep_us: int) -> None:
        """Replace this worker's report of stuck rows. It expires after `keep_us`."""
        value = msgspec.json.encode(stall).decode()
        self._write_one("adapter_value_put", key=REPORTS, field=reporter, value=value, keep_us=keep_us)

    @retry_transient
    def outbox_stalls(self) -> list[OutboxStall]:
        """Return the workers' unexpired reports."""
        with self._db.read() as tx:
            return [
                OutboxStall(0, now_in(tx) - MAX_WAIT_US)
                if key_of(value)
                else msgspec.json.decode(value, type=OutboxStall)
                for (value,) in tx.all("outbox_reports", key=REPORTS)
            ]


def _dated(entry: OutboxEntry, now: int) -> OutboxEntry:
    """Give an entry's jobs the time of its call, which is `now` at the latest, even if the caller's clock is ahead."""
    made_at = min(entry.made_at or now, now)
    return replace(entry, jobs=[_dated_job(job, made_at) for job in entry.jobs], made_at=made_at)


def _dated_job(job: NewJob, made_at: int) -> NewJob:
    # A rerun cannot inherit the cursors of a flow that has ended before the relay, and would repeat that flow's events.
    events_since_at = None if job.rerun else made_at
    outbox_at = None if job.options.unique is None else made_at
    return replace(job, options=replace(job.options, events_since_at=events_since_at, outbox_at=outbox_at))


def _record_tokens(tx: Tx, tokens: Iterable[str]) -> list[str]:
    """Record that these rows of the outbox are relayed, and return the tokens that were not recorded before."""
    rows = [{"key": token, "job_id": bytes.fromhex(token)} for token in tokens]
    return [token for (token,) in tx.each("outbox_token", rows)]
