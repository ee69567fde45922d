"""Store finished flow steps in the same round trip as the statement that writes run outcomes and claims jobs."""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter, itemgetter

from msgspec.structs import replace

from relet.job.settlement import Settle
from relet.store.flows.recording import FENCED, is_plain_success
from relet.store.port.flows import Recorded, StepRecord
from relet.store.port.values import ClaimRequest, JobUpdates
from relet.store.postgres.arrays import ids, integers, texts
from relet.store.postgres.db_connection import PostgresTx
from relet.store.postgres.turn import TurnStatementResult, run_turn_statement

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


def fits_one_round_trip(updates: JobUpdates, request: ClaimRequest | None) -> bool:
    """Return whether these job updates can be sent in the same round trip as the statement that claims jobs.

    The updates must consist only of flow steps that have just succeeded, and the claim request must not need another
    statement first.
    """
    if not updates.records or replace(updates, records=()) or (request is not None and request.limited):
        return False
    return all(is_plain_success(record) and not (record.resets or record.undo_id) for record in updates.records)


def run_turn_with_steps(
    tx: PostgresTx,
    schema: str,
    session_id: bytes,
    settles: Sequence[Settle],
    updates: JobUpdates,
    request: ClaimRequest | None,
) -> tuple[TurnStatementResult, list[Recorded]]:
    """Store finished flow steps, write the outcomes of runs and claim new jobs, in one transaction.

    Returns the result of the statement that writes outcomes and claims jobs, and the store's reply for each step, in
    order.
    """
    with tx.preceded_by("step_returned", _params(tx, session_id, updates.records)) as rows:
        result = run_turn_statement(tx, schema, session_id, settles, request)
    (now, *_), *unusual = rows
    fenced = {(job_id, epoch) for _, job_id, epoch, is_valid, _ in unusual if not is_valid}
    cancels = {job_id: reason for _, job_id, _, _, reason in unusual}
    return result, [
        FENCED
        if fenced and (record.row.job_id, record.epoch) in fenced
        else Recorded(record.row, now, cancels.get(record.row.job_id))
        for record in updates.records
    ]


def _params(tx: PostgresTx, session_id: bytes, records: Sequence[StepRecord]) -> dict[str, bytes]:
    *columns, values = zip(*sorted(map(_FIELDS, records), key=itemgetter(0)), strict=True)
    if tx.cipher is not None:
        values = [tx.cipher.encrypt_parameters("step_done", {"value": value})["value"] for value in values]
    arrays = zip(_COLUMNS.items(), (*columns, values), strict=True)
    return {"session_id": session_id} | {name: pack(column) for (name, (_, pack)), column in arrays}
