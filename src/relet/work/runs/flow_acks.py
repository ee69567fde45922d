"""Tell running flows whether the store has saved their steps.

Saving a step or a job's result may also allow a suspended flow to resume. This module then notifies the worker.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from relet.job.job import ClaimKey, Flag
from relet.job.outcome import Ended
from relet.job.settlement import Settle
from relet.store.port.flows import Recorded, StepRecord, WriteMode
from relet.work.runs.run import Run

_BATCH = int(Flag.BATCH)
_WAIT = Ended.WAIT
_SHOW = WriteMode.SHOW


def acknowledge(runs: Mapping[ClaimKey, Run], records: Sequence[StepRecord], answers: Sequence[Recorded] = ()) -> None:
    """Tell each running flow whether its steps in `records` were saved.

    `answers` holds the store's reply for each record. It is empty if the store rejected the data of the whole
    transaction.
    """
    for index, record in enumerate(records):
        row = record.row
        run = runs.get((row.job_id, record.epoch))
        if run is not None and record.writing is not _SHOW and (callback := run.on_recorded) is not None:
            callback((row.name, row.key), answers[index] if answers else None)


def may_wake_flows(settles: Iterable[Settle]) -> bool:
    """Return True if saving these job results may allow a suspended flow to resume.

    There are two cases:
    - The job is a flow that has just been suspended. The event that it waits for may have arrived already.
    - The job belongs to a batch, so it may be a child job that a flow is waiting for.
    """
    return bool([settle for settle in settles if settle.ended is _WAIT or settle.flags & _BATCH])
