"""Save log lines, progress and finished flow steps without an extra round trip to the database.

They are sent together with the statement that saves a worker's job outcomes and claims new jobs.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter, itemgetter

from relet.job.settlement import Settle
from relet.store.db.db_connection import Row
from relet.store.flows.recording import FENCED, is_plain_success
from relet.store.port.flows import Recorded, StepRecord
from relet.store.port.values import ClaimRequest, JobUpdates
from relet.store.postgres.arrays import ids, integers, texts
from relet.store.postgres.db_connection import PostgresTx
from relet.store.postgres.turn import TurnStatementResult, run_turn_statement
from relet.store.postgres.wire import Bound

_COLUMNS = {
    # The job id must be the first column: rows are sorted by it, so that jobs are locked in id order.
    "job_ids": ("row.job_id", ids),
    "name_texts": ("row.name", texts),
    "key_texts": ("row.key", texts),
    "epoch_integers": ("epoch", integers),
    "first_integers": ("first", integers),
    "round_integers": ("row.round", integers),
    "seq_integers": ("row.seq", integers),
    "started_at_integers": ("row.started_at", integers),
    "result_no_integers": ("row.result_no", integers),
    "task_texts": ("row.task", texts),
    "value_texts": ("row.value", texts),
}
_FIELDS = attrgetter(*(field for field, _ in _COLUMNS.values()))


def fits_one_round_trip(updates: JobUpdates) -> bool:
    """Return whether these updates from running jobs can all be sent to the database in one round trip.

    That works for log lines, progress, and flow steps that have just succeeded. Other updates need the result of one
    statement before the next can be sent.
    """
    if updates.usage or updates.pauses or updates.limit_pauses:
        return False
    return all(is_plain_success(record) and not (record.resets or record.undo_id) for record in updates.records)


def run_turn_with_updates(
    tx: PostgresTx,
    schema: str,
    session_id: bytes,
    settles: Sequence[Settle],
    updates: JobUpdates,
    request: ClaimRequest | None,
) -> tuple[TurnStatementResult, Sequence[Recorded]]:
    """Save the logs, progress and flow steps of jobs, save job outcomes, and claim new jobs, in one transaction.

    Returns the result for the outcomes and claims, and one reply for each flow step, in order.
    """
    before = bind_updates(tx, session_id, settles, updates)
    result = run_turn_statement(tx, schema, session_id, settles, request, before)
    return result, _step_replies(tx, updates.records, result.first_rows) if updates.records else ()


def bind_updates(tx: PostgresTx, session_id: bytes, successes: Sequence[Settle], updates: JobUpdates) -> list[Bound]:
    """Return the SQL statements that save the logs, progress and successful flow steps of running jobs.

    The first statement locks the worker's row. The caller must check that the updates can be sent in a single database
    request (see `fits_one_round_trip`).
    """
    if not updates:
        return []
    if updates.records:
        first = tx.bind("step_returned", [_params(tx, session_id, updates.records)])
    else:
        first = tx.bind("session_lock_shared", [{"session_id": session_id}])
    return [*first, *bind_logs_and_progress(tx, session_id, successes, updates)]


def bind_logs_and_progress(
    tx: PostgresTx, session_id: bytes, successes: Sequence[Settle], updates: JobUpdates
) -> list[Bound]:
    """Return the SQL statements that save the jobs' log lines and progress.

    Progress is skipped for the jobs in `successes`, because a job's progress is not kept once it has succeeded.
    """
    ended = {(settle.job_id, settle.epoch) for settle in successes}
    progress = [report for report in updates.progress if (report.job_id, report.epoch) not in ended]
    return [
        *tx.bind("run_progress_set", [{**report._asdict(), "session_id": session_id} for report in progress]),
        *tx.bind("run_log_add", [{**line._asdict(), "session_id": session_id} for line in updates.logs]),
    ]


def _step_replies(tx: PostgresTx, records: Sequence[StepRecord], rows: Sequence[Row]) -> list[Recorded]:
    (now, *_), *unusual = rows if tx.cipher is None else tx.cipher.decrypt_rows("step_returned", list(rows))
    fenced = {(job_id, epoch) for _, job_id, epoch, is_valid, _ in unusual if not is_valid}
    cancels = {job_id: reason for _, job_id, _, _, reason in unusual}
    return [
        FENCED
        if fenced and (record.row.job_id, record.epoch) in fenced
        else Recorded(record.row, now, cancels.get(record.row.job_id))
        for record in records
    ]


def _params(tx: PostgresTx, session_id: bytes, records: Sequence[StepRecord]) -> dict[str, bytes]:
    *columns, values = zip(*sorted(map(_FIELDS, records), key=itemgetter(0)), strict=True)
    if tx.cipher is not None:
        values = [tx.cipher.encrypt_parameters("step_done", {"value": value})["value"] for value in values]
    arrays = zip(_COLUMNS.items(), (*columns, values), strict=True)
    return {"session_id": session_id} | {name: pack(column) for (name, (_, pack)), column in arrays}
