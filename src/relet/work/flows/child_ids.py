"""Derive the id of a child job from its flow and its step.

A flow in a store that was restored from a backup enqueues its later children again. They get the same ids as before, so
that receipts and other services recognize the repeat.

An id may therefore depend only on what is the same in both runs. That rules out the time of the call, and also the
position of the step, which shifts when a repeated query returns one more item.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from uuid import UUID

from relet.job.steps import StepRow
from relet.runtime.clock import derived_id, time_of_id
from relet.work.flows.recorder import OUTAGES, Recorder, outage_outcome


async def child_ids(flow: Recorder, rows: Sequence[StepRow]) -> list[bytes]:
    """Return an unused job id for each of these steps."""
    app = flow.step_factory.app
    if app._uses_override_store:  # A test's clock stands still, so only fresh ids keep its jobs in order.
        return app.ids.jobs(len(rows))
    try:
        return await flow.waiter.blocking(lambda: _unused_ids(flow, rows))
    except OUTAGES as error:
        return await flow.waiter.halt(outage_outcome(error))


def _unused_ids(flow: Recorder, rows: Sequence[StepRow]) -> list[bytes]:
    """Return the first unused id of each step, which may be replacing a child that was cancelled or has failed."""
    ids = [_child_id(flow, row, 0) for row in rows]
    with flow.step_factory.app._shared_store.use() as store:
        for number in count(1):
            if not (taken := {job.id for job in store.insights.relatives(ids)}):
                break
            ids = [_child_id(flow, row, number) if old in taken else old for row, old in zip(rows, ids, strict=True)]
    return ids


def _child_id(flow: Recorder, row: StepRow, number: int) -> bytes:
    # An id that the application has chosen may have no time, and may also exist in another store.
    at = time_of_id(row.job_id) if UUID(bytes=row.job_id).version == 7 else flow.run.claim.created_at
    generation = flow.journal.generations.get((row.name, row.key), -1)
    return derived_id(at, row.job_id.hex(), row.round, row.name, row.key, generation, number)
