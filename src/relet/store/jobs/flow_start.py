"""Enqueue the job that a flow requests with `flow.start`, and save the job's id as the result of that step."""

from __future__ import annotations

import msgspec
from msgspec.structs import asdict, replace

from relet.formats.ids import id_text
from relet.job.job import NewJob
from relet.job.steps import StepState
from relet.store.db.db_connection import Tx
from relet.store.flows.reading import step_of
from relet.store.flows.recording import write_records
from relet.store.jobs.enqueue import enqueue_in
from relet.store.port.flows import Recorded, StepRecord, WriteMode
from relet.store.port.values import Enqueued


def start_job(tx: Tx, session_id: bytes, record: StepRecord, job: NewJob) -> tuple[Recorded, list[Enqueued]]:
    """Enqueue a job for `flow.start`, and record the job's id in a step of the flow.

    If the job's unique key is taken, the existing job's id is recorded. Nothing is written unless the worker still owns
    the flow. Returns (outcome of saving the step, outcome of the enqueue).
    """
    (fence,) = write_records(tx, session_id, [replace(record, writing=WriteMode.FENCE)])
    if fence.row is None:
        return fence, []
    for stored in map(step_of, tx.each("step_one", [asdict(record.row)])):
        if stored.state is not StepState.OPEN:  # The worker lost the first reply and resent its request.
            return replace(fence, row=stored), []
    answers = enqueue_in(tx, [job], flow_id=record.row.job_id)
    done = replace(record.row, value=msgspec.json.encode(id_text(answers[0].job_id)).decode())
    return write_records(tx, session_id, [StepRecord(record.epoch, done)])[0], answers
