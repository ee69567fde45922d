"""Save and load the checkpoints of jobs and steps, and refuse one that could outlive the writes that it reports."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from relet.codec import encode_value
from relet.errors import UsageError
from relet.job.job import Claim
from relet.job.steps import CHECKPOINT_NAME, StepKind, StepRow, StepState
from relet.store.connections.current import in_transaction
from relet.store.external_tx.application import atomic_transaction
from relet.store.external_tx.django import uncommitted_database
from relet.store.port.flows import StepRecord, ValueKey, WriteMode
from relet.work.cleanup.libraries import has_pending_session_writes

if TYPE_CHECKING:
    from relet.app import App

_WOULD_SKIP = "A rollback would keep the checkpoint, so the next run would skip that work. Nothing was saved."
UNCOMMITTED_TASK_ERROR = (
    "ctx.checkpoint() cannot be used {where}, because the task's writes commit only when it returns. "
    f"{_WOULD_SKIP} Commit each piece of work by itself, and call ctx.checkpoint() after the commit."
)
"""The error for a task whose only transaction commits when the task returns."""


def record_of(app: App, claim: Claim, key: str, value: object, step: StepRow | None) -> StepRecord:
    """Build the request that saves the checkpoint of a job, or of its step `step`. Raises PayloadError or UsageError."""
    _refuse_in_other_transaction(app)
    text = encode_value(value, "the checkpoint", max_bytes=app._max_payload_bytes)
    row = StepRow(claim.job_id, 0, CHECKPOINT_NAME, key, 0, StepKind.NOW, StepState.DONE, value=text)
    if step is not None:
        row = replace(row, round=step.round, seq=step.seq, task=step.label)
    return StepRecord(claim.epoch, row, WriteMode.VALUE)


def save(app: App, session_id: bytes, record: StepRecord) -> bool:
    """Write a checkpoint, unless the run has lost its job. Inside `app.transaction()`, it commits with that block."""
    with app._shared_store.use() as store:
        return store.record_steps(session_id, [record])[0].row is not None


def load(app: App, job_id: bytes, key: str) -> str | None:
    """Return the JSON of a checkpoint, or None."""
    with app._shared_store.use("read") as store:
        return next((row.value for row in store.insights.values([ValueKey(job_id, CHECKPOINT_NAME, key)])), None)


def digest_of(app: App, key: str, checkpoint: str | None) -> int:
    """Return a hash that tells a checkpoint's JSON from other values, or 0 if there is no checkpoint."""
    from hashlib import blake2s

    if checkpoint is None:
        return 0
    return int.from_bytes(blake2s(f"{app._hash_key()} {key} {checkpoint}".encode(), digest_size=6).digest())


def _refuse_in_other_transaction(app: App) -> None:
    if atomic_transaction() is not None:
        raise UsageError(UNCOMMITTED_TASK_ERROR.format(where="in an atomic task"))
    if (bound := app._binding.get()) is not None and bound.is_active and not bound.own:
        raise UsageError(
            f"ctx.checkpoint() was called inside app.bind(), whose transaction it cannot join. {_WOULD_SKIP} Call it "
            "after the commit, and outside that block."
        )
    if transaction := _other_transaction(app):
        raise UsageError(
            f"ctx.checkpoint() was called inside {transaction}, which it cannot join. {_WOULD_SKIP} Call it after the "
            "commit."
        )


def _other_transaction(app: App) -> str | None:
    """Describe an open transaction of the caller that is not the app's own."""
    if (alias := uncommitted_database()) is not None:
        return f"a transaction on Django's database {alias!r}"
    if has_pending_session_writes():
        return "a SQLAlchemy session or connection with uncommitted writes"
    if in_transaction() and app._shared_store.transaction is None:
        return "the transaction of another app"
    return None
