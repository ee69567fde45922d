"""Pass the results of a worker's store transaction on to flows.

Running flows learn that their steps were saved, and the worker learns whether a suspended flow may be able to resume.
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
    """Notify each running flow of whether its steps were saved.

    Empty `answers` mean that the store refused the whole transaction because of its content.
    """
    for index, record in enumerate(records):
        row = record.row
        run = runs.get((row.job_id, record.epoch))
        if run is not None and record.writing is not _SHOW and (callback := run.on_recorded) is not None:
            callback((row.name, row.key), answers[index] if answers else None)


def may_wake_flows(settles: Iterable[Settle]) -> bool:
    """Return True if one of these ended runs may allow a waiting flow to resume.

    There are two cases. A flow that has just suspended may be waiting for an event that has already arrived. A finished
    job that belongs to a batch may be the child job of a flow.
    """
    return bool([settle for settle in settles if settle.ended is _WAIT or settle.flags & _BATCH])
