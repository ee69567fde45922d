"""Writing the records of running flows, under the fence of their claims."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from msgspec.structs import asdict, replace

from relet.job.job import Flag
from relet.job.steps import StepKind, StepRow, StepState
from relet.store.engine.link import Tx
from relet.store.flows.reading import step_of
from relet.store.flows.undo import enqueue_undo
from relet.store.port.step_records import Recorded, RecordKey, StepRecord, Writing

_STATEMENTS = {
    Writing.SAVE: "step_write",
    Writing.SHOW: "step_write",
    Writing.BLAME: "step_blame",
    Writing.REFUSE: "step_refuse",
}
_FENCED = Recorded()


def write_records(tx: Tx, session_id: bytes, records: Sequence[StepRecord]) -> list[Recorded]:
    """Write those whose claims stand; one answer for each, in order. No row may be there twice."""
    claims = sorted({(one.row.job_id, one.epoch) for one in records})
    held = tx.each("step_fence", [{"job_id": job, "session_id": session_id, "epoch": epoch} for job, epoch in claims])
    if not held:
        return [_FENCED] * len(records)
    now: int = held[0][2]
    cancels = {(job_id, epoch): reason for job_id, epoch, _, reason in held}
    standing = [one for one in records if (one.row.job_id, one.epoch) in cancels]
    _write_jobs(tx, standing)
    rows = _write_rows(tx, standing, now)
    return [Recorded(rows[key], now, cancels[key[:2]]) if (key := one.key) in rows else _FENCED for one in records]


def _write_jobs(tx: Tx, records: Sequence[StepRecord]) -> None:
    """What records say of their jobs."""
    if first := _jobs(one for one in records if one.first):
        tx.many("flow_begin", first)
        tx.many("flow_flag", [row | {"flags": int(Flag.FLOW)} for row in first])
    if reset := _jobs(one for one in records if one.resets):
        tx.many("flow_reset", reset)
    if undo := {one.row.job_id: one for one in records if one.undo_id is not None}:
        enqueue_undo(tx, undo)


def _jobs(records: Iterable[StepRecord]) -> list[dict[str, Any]]:
    return [{"job_id": job_id} for job_id in sorted({one.row.job_id for one in records})]


def _write_rows(tx: Tx, records: Sequence[StepRecord], now: int) -> dict[RecordKey, StepRow]:
    """Returns the rows as they stand now. Only a wait can differ from what was sent, for an event answers it too."""
    rows: dict[RecordKey, StepRow] = {}
    writes: dict[str, list[dict[str, Any]]] = {}
    waits: dict[RecordKey, dict[str, Any]] = {}
    for one in records:
        row = rows[one.key] = _stamped(one, now)
        writes.setdefault(_STATEMENTS[one.writing], []).append(params := _params(row))
        if row.kind is StepKind.WAIT:
            waits[one.key] = params | {"pending": 0}
    if timed_out := [params for params in waits.values() if params["ended_at"]]:
        tx.each("step_answer_event", timed_out)  # what was said in time counts, however late the flow wakes
    for name, some in writes.items():
        tx.many(name, some)
    if waits:
        tx.each("step_answer_event", [*waits.values()])
        rows.update(zip(waits, map(step_of, tx.each("step_one", [*waits.values()])), strict=True))
    return rows


def _stamped(record: StepRecord, now: int) -> StepRow:
    row = record.row
    if record.delay_us is not None:
        row = replace(row, due_at=now + record.delay_us)
    return row if row.state is StepState.OPEN else replace(row, ended_at=now)


def _params(row: StepRow) -> dict[str, Any]:
    """Arrays of numbers and ids hold no nulls: see `step_write`."""
    listens = row.state is StepState.OPEN and (row.kind is StepKind.WAIT or row.child_id is not None)
    params = asdict(row)
    params.update(
        kind=str(row.kind),
        state=str(row.state),
        ended_at=row.ended_at or 0,
        due_at=row.due_at or 0,
        child_id=row.child_id or row.job_id,
        batch_id=row.batch_id or row.job_id,
        pending=int(listens and row.batch_id is None),  # a batch is enqueued with its rows: none of it has ended yet
    )
    return params
