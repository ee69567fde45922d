"""Decide whether a job waits for a worker with other code, and for how long.

During a rolling deploy, old workers take jobs that new code has enqueued. A worker gives such a job back if it cannot
decode it, or if it would drop a field that other workers know. This uses no attempt. The wait ends after an hour,
because the other worker may never come.
"""

from __future__ import annotations

from enum import Enum, auto

from relet.codec import Codec, find_unknown
from relet.formats.textsafe import clip, storable
from relet.job.job import Claim, CodeWait, Flag, Options
from relet.job.outcome import Ended, Outcome
from relet.job.stored_texts import NEWER_CODE_PREFIX
from relet.runtime.clock import HOUR, SECOND

MAX_WAIT_US = HOUR
MAX_DELAY_US = 30 * SECOND
"""The longest pause between two claims of a waiting job. The pauses double from one second."""

_PATH_CHARS = 200


class OtherCode(Enum):
    """What a worker knows about the code that enqueued a job, if the job's fingerprint is not the worker's own."""

    UNSEEN = auto()
    """No worker has ever had that fingerprint, so the application was probably deployed before its workers."""
    DEPLOYED = auto()
    """A live worker of the job's queue has it, or it was first recorded after this worker started."""
    GONE = auto()
    """It belongs to an earlier version of the code, whose workers have stopped."""


def wait_for_newer_code(
    claim: Claim, options: Options, unknown: str, limit_us: int | None, *, halted_at: int | None = None
) -> Outcome | None:
    """Return an outcome that requeues a job for a worker with newer code, or None if the job has waited for an hour.

    - `unknown`: what this worker does not know, such as "the argument mail.dry_run".
    - `limit_us`: the age at which the job can no longer start, because of its deadline or expiry.
    - `halted_at`: the current time, if the job is a flow that has started and will continue where it stopped.
    """
    started = halted_at is not None
    now = max(claim.claimed_at, halted_at or 0)
    earlier = options.current_wait(claim.epoch - 1)
    since_at = now if earlier is None else min(earlier.since_at, now)
    if claim.claimed_at - since_at >= MAX_WAIT_US:
        return None
    delay_us = min(now - since_at + SECOND, MAX_DELAY_US)
    if limit_us is not None:  # Do not pause past the limit, because a newer worker may come in time.
        delay_us = min(delay_us, max(SECOND, (claim.created_at + limit_us - now) // 2))
    wait = CodeWait(since_at, now + delay_us, options.starts(claim.epoch if started else claim.epoch - 1))
    reason = f"{NEWER_CODE_PREFIX} for up to an hour, because the last worker did not know {clip(unknown, _PATH_CHARS)}"
    return Outcome(
        Ended.SNOOZE,
        error=storable(reason),
        delay_us=delay_us,
        started=started,
        is_release=True,
        # A flow that has started has been counted against its rate limits, and must not be counted again.
        resumes=started or bool(claim.flags & Flag.RESUMES),
        option_changes={"code_wait": wait},
    )


def has_waited_in_vain(options: Options) -> bool:
    """Return whether the job's latest wait took the whole hour.

    A job that then runs anyway must not wait another hour before each retry, or each time that its flow resumes.
    """
    wait = options.code_wait
    return wait is not None and wait.due_at - wait.since_at >= MAX_WAIT_US


def is_left_to_newer_code(ended: str | None, error: str) -> bool:
    """Return whether a run with this stored outcome and error requeued its job for a worker with newer code."""
    return ended == Ended.SNOOZE and error.startswith(NEWER_CODE_PREFIX)


def unknown_in_arguments(codec: Codec, text: str) -> str:
    """Describe what this code does not know in stored arguments that it has failed to decode, or return ""."""
    if (unknown := find_unknown(codec.arguments_shape, text)) is None:
        return ""
    return f"the argument {unknown.path}" if unknown.is_field else f"the value of the argument {unknown.path}"


def unknown_in_result(codec: Codec, text: str, subject: str) -> str:
    """Describe what this code does not know in a result or event that it has failed to decode, or return "".

    `subject` names the whole value, as in "the result of plan".
    """
    if (unknown := find_unknown(codec.result_shape, text)) is None:
        return ""
    if not unknown.path:
        return subject
    return f"{'the field' if unknown.is_field else 'the value of'} {unknown.path} in {subject}"
