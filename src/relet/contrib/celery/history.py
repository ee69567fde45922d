"""What the adapter remembers about a task outside its job."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC
from typing import Any

import msgspec
from msgspec.structs import replace

from relet.contrib.celery.bridge import KEEP_US, Bridge
from relet.errors import OutcomeUnknown, StoreError
from relet.formats.moment import from_at
from relet.introspection.celery import backends, states
from relet.job.job import Claim, ClaimKey, options_of
from relet.job.outcome import Ended
from relet.runtime.clock import DAY, SECOND, pause
from relet.store.port.adapters import celery_run_key, claims_ahead_key
from relet.store.port.rows import AttemptRow

BEGINS_WITHIN_SECONDS = 0.1
"""Celery's own worker marks a task as not begun after this time. To mark every task would cost two more writes."""
KEEP_STARTS_US = DAY
UNDO_RETRY_US = SECOND


class LastRun(msgspec.Struct, frozen=True):
    """The latest run of a job whose end Celery has seen. A run that began after it was interrupted."""

    starts: int = 0
    """How often the job had started, including that run."""
    retry: str | None = None
    """The stored form of the message for the next run, if the task has been retried."""
    is_final: bool = False
    """Whether the task has failed or was revoked in that run."""
    may_have_sent: bool = False
    """Whether an earlier run was cut short, and so may already have sent the next steps of its canvas."""
    is_requeued: bool = False
    """Whether the task has rejected its message in that run, so that the next one gets it as redelivered."""


def revoked_key(task_id: str) -> str:
    """Return the key that marks a revoked task which had no job to cancel, such as a later step of a chain."""
    return f"celery-revoked-{task_id}"


def forgotten_key(job_id: bytes) -> str:
    """Return the key that marks a job whose result was forgotten before the job had ended."""
    return f"celery-forgotten-{job_id.hex()}"


def read_last_run(bridge: Bridge, job_id: bytes) -> LastRun:
    return msgspec.json.decode(bridge.get(celery_run_key(job_id)) or "{}", type=LastRun)


def save_last_run(bridge: Bridge, job_id: bytes, run: LastRun, keep_us: int = KEEP_US) -> None:
    bridge.put(celery_run_key(job_id), msgspec.json.encode(run).decode(), keep_us)


def mark_not_begun(bridge: Bridge, job_id: bytes, last: LastRun, starts: int) -> None:
    """Record that a claimed task has not begun, so that it runs again if its worker is killed now.

    `last` is the job's `LastRun` so far, and `starts` counts the job's starts including this claim. Save `last` again
    to undo the mark when the task begins.
    """
    save_last_run(bridge, job_id, replace(last, starts=starts, is_final=False))


@contextmanager
def marked_not_begun(bridge: Bridge, claim: Claim, is_stopped: Callable[[], bool]) -> Generator[None]:
    """Mark a claim as not begun during the block, if that is possible.

    A task that began under the mark could run twice. So this waits until the mark is undone, or the run is stopped.
    """
    last = _try_to_mark(bridge, claim)
    yield
    while last is not None:
        with suppress(StoreError):
            save_last_run(bridge, claim.job_id, last)
            return
        pause(UNDO_RETRY_US)
        if is_stopped():
            return


def _try_to_mark(bridge: Bridge, claim: Claim) -> LastRun | None:
    """Mark a claim unless that would hide an earlier interruption. Return what undoes the mark, if it may be stored."""
    earlier_starts = options_of(claim.options).starts(claim.epoch - 1)
    with suppress(StoreError):
        last = read_last_run(bridge, claim.job_id) if earlier_starts else LastRun()
        if earlier_starts and not any(claim.counters):  # An operator has retried the dead letter.
            last = LastRun(earlier_starts, may_have_sent=True)
        if last.starts >= earlier_starts and not last.is_final:
            with suppress(OutcomeUnknown):
                mark_not_begun(bridge, claim.job_id, last, earlier_starts + 1)
            return last
    return None


def announce_records(bridge: Bridge, session_id: bytes) -> None:
    """Promise that this session records the start of every task that may not be repeated. The promise expires."""
    bridge.put(_records_starts_key(session_id), "", KEEP_STARTS_US)


def record_starts(bridge: Bridge, claims: Iterable[ClaimKey]) -> set[ClaimKey]:
    """Record that the tasks of these claims begin now. Return the claims that still hold their jobs."""
    by_key = {_start_key(*claim): claim for claim in claims}
    return {by_key[key] for key in bridge.change(lambda store: store.mark_claims(by_key, KEEP_STARTS_US))}


def never_began(bridge: Bridge, attempts: Sequence[AttemptRow], now: int) -> bool:
    """Return whether the workers of all these attempts have died, and would have recorded a start but have not."""
    trusted_since_at = now - KEEP_STARTS_US // 2  # The record of an older start might expire before it is read.
    if any(each.outcome != Ended.LOST or each.started_at < trusted_since_at for each in attempts):
        return False
    sessions = {_records_starts_key(each.session_id) for each in attempts}
    keys = [*sessions, *(_start_key(each.job_id, each.epoch) for each in attempts)]
    return {key for key, _ in bridge.read(lambda store: store.read_values(keys))} == sessions


def has_claimed_ahead(bridge: Bridge, session_id: bytes) -> bool:
    """Return whether this session has recently held more jobs than it could run."""
    return bridge.get(claims_ahead_key(session_id)) is not None


def _start_key(job_id: bytes, epoch: int) -> str:
    return f"celery-start-{job_id.hex()}-{epoch}"


def _records_starts_key(session_id: bytes) -> str:
    return f"celery-records-starts-{session_id.hex()}"


def has_backend(owner: Any) -> bool:
    """Return whether a task or an application stores results."""
    return not isinstance(owner.backend, backends.DisabledBackend)


def stored_success(task: Any, task_id: str, since_at: int) -> Any:
    """Return the task's `AsyncResult` if it has succeeded since this time, or else None. An id may be used again."""
    if not has_backend(task):
        return None
    result = task.AsyncResult(task_id)
    if result.state != states.SUCCESS or (done := result.date_done) is None:
        return None
    return result if done.replace(tzinfo=done.tzinfo or UTC) >= from_at(since_at) else None
