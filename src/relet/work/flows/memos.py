"""Let a running step save values, called memos, for its later tries.

An agent that runs inside a step saves its model's decisions in this way. A memo is stored as a finished record with its
step's sequence number. The flow's code never asks for it, so the journal keeps it apart from the other records.
"""

from __future__ import annotations

import asyncio
import json
from contextlib import suppress

from relet.app import App
from relet.errors import LeaseLost, StoreError
from relet.job.steps import MEMO_NAME, StepKind, StepRow, StepState
from relet.store.connections.current import in_transaction
from relet.store.port.flows import StepRecord
from relet.work.flows.tries import StepTry


def saved_memos(step: StepTry, prefix: str) -> dict[str, str]:
    """Return the memos whose keys start with `prefix`, by the rest of their keys."""
    memos = step.journal.memos.copy()  # Steps in other threads may add theirs.
    return {key.removeprefix(prefix): json.loads(value) for key, value in memos.items() if key.startswith(prefix)}


def fits_into_memo(step: StepTry, text: str) -> bool:
    app: App = step.task.app  # pyright: ignore[reportAssignmentType]  a task knows its app only by a protocol
    return len(text.encode()) <= app._max_payload_bytes


async def save_memo(step: StepTry, key: str, text: str) -> bool:
    """Save a memo, and return whether the store has confirmed it. Any thread's event loop may call this.

    An unconfirmed memo is left to the worker's next turn, so only a crash can lose it. Raises LeaseLost.
    """
    own, value = step.row, json.dumps(text)
    row = StepRow(
        own.job_id, own.round, MEMO_NAME, key, own.seq, StepKind.STEP, StepState.DONE, step.now(), value=value
    )
    record = StepRecord(step.claim.epoch, row, first=True)
    step.journal.memos[key] = value
    # A write would roll back with the step's own transaction, or wait for SQLite's lock, which that transaction holds.
    if not in_transaction() and step.task._spec.atomic is None:
        with suppress(StoreError):
            (answer,) = await asyncio.to_thread(step.journal.write, [record])
            if answer.row is None:
                raise LeaseLost("This step has stopped, because its flow now belongs to another worker.")
            return True
    step.host.note(record)
    return False
