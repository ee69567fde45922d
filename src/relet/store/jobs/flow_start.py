"""Enqueue the job of a `flow.start`, and store its id as the result of the flow's record."""

from __future__ import annotations

import msgspec
from msgspec.structs import asdict, replace

from relet.job.ids import id_text
from relet.job.job import NewJob
from relet.job.steps import StepState
from relet.store.db.db_connection import Tx
from relet.store.flows.reading import step_of
from relet.store.flows.recording import write_records
from relet.store.jobs.enqueue import enqueue_in
from relet.store.port.flows import Recorded, StepRecord, WriteMode
from relet.store.port.values import Enqueued


def start_job(tx: Tx, session_id: bytes, record: StepRecord, job: NewJob) -> tuple[Recorded, list[Enqueued]]:
    """Enqueue the job and finish the record, under the fence. Return the replies to both writes.

    The recorded id is that of another job if the call was merged into the holder of its unique key.
    """
    (fence,) = write_records(tx, session_id, [replace(record, writing=WriteMode.FENCE)])
    if fence.row is None:
        return fence, []
    for stored in map(step_of, tx.each("step_one", [asdict(record.row)])):
        if stored.state is not StepState.OPEN:  # The call is being repeated, because its reply was lost.
            return replace(fence, row=stored), []
    answers = enqueue_in(tx, [job], flow_id=record.row.job_id)
    done = replace(record.row, value=msgspec.json.encode(id_text(answers[0].job_id)).decode())
    return write_records(tx, session_id, [StepRecord(record.epoch, done)])[0], answers
