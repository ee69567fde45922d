"""Give a job back to its queue if it has an argument, field or enum value that this worker's code does not know.

During a rolling deploy, old workers take jobs that new code has enqueued. Running such a job would drop a value, and
failing it would lose the work. The old worker therefore requeues the job for a worker with newer code.

This uses no attempt, but increases the job's count of requeues (`Counters.releases`). The wait is limited, because
the newer worker may never come. That counter has other causes too, such as worker shutdowns, so the job's history
decides whether the wait is over.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable

from relet.job.codec import Codec
from relet.job.job import Claim, Flag
from relet.job.outcome import Ended, Outcome, Snooze
from relet.job.textsafe import clip, storable
from relet.runtime.clock import SECOND

WAITS_FOR_NEWER_CODE = "it waits for a worker with newer code"
"""The start of the reason that is stored with a job which was requeued to wait for a worker with newer code.

Do not reword it, because `relet why` recognizes such jobs by this text.
"""

_MAX_DELAY_US = 30 * SECOND
_MAX_DOUBLINGS = 5
_MAX_WAITS = 124
"""How often in a row a job may be requeued to wait for a worker with newer code.

The delays double from one second to `_MAX_DELAY_US`, and add up to an hour.
"""
_ENDS_OF_WORK = (Ended.WAIT, Ended.FAILURE, Ended.TIMEOUT, Ended.RETRY_LATER)
"""The outcomes which show that a worker has run the job, so that an earlier wait for newer code has ended."""
_MAX_REPEATS = 12
"""How often in a row a task or step that has started may be stopped and requeued for a worker with newer code.

The delays double from one second without a limit, and add up to a little more than an hour.
"""
_STARTS_AGAIN = ", and stopped the code that read it"
"""The end of the reason for such a repeat. Do not reword it, because `count_repeats` recognizes them by this text."""
_PATH_CHARS = 200


class LeftToNewerCode(Snooze):
    """Raised in a running task that reads a result which its code does not fully know. The job is requeued."""

    def __init__(self, outcome: Outcome) -> None:
        super().__init__((outcome.delay_us or 0) / SECOND, outcome.error)


History = Iterable[tuple[str, str]]
"""The outcome and the error of each of a job's earlier runs, oldest first."""


def leave_to_newer_code(
    claim: Claim, unknown: str, limit_us: int | None, read_history: Callable[[], History], *, started: bool
) -> Outcome | None:
    """Return an outcome that requeues a job, so that a worker with newer code can run it.

    Return None if the job has been requeued too often. `unknown` describes what this worker does not recognize, such as
    "the argument mail.dry_run". Pass `started=True` for a flow that will continue where it stopped. For other code
    that has started, use `repeat_on_newer_code`.

    `limit_us` is the age at which the job can no longer start, because of its deadline or expiry. `read_history` is
    called only if the wait may be over.
    """
    releases = claim.counters.releases
    if releases >= _MAX_WAITS and _has_waited_in_vain(read_history()):
        return None
    # A flow that has started has been counted against its rate limits, and must not be counted again.
    resumes = started or bool(claim.flags & Flag.RESUMES)
    delay_us = _within_limit(claim, min(SECOND << min(releases, _MAX_DOUBLINGS), _MAX_DELAY_US), limit_us)
    return _requeue(_reason(unknown), delay_us, started=started, resumes=resumes)


def _has_waited_in_vain(history: History) -> bool:
    """Return whether the job has ever used up a whole wait for newer code.

    A shorter wait that a newer worker ended does not count. A whole wait counts for good, because a flow that goes on
    without a removed field would otherwise wait another hour each time it resumes.
    """
    waits = 0
    for ended, error in history:
        if ended in _ENDS_OF_WORK:
            waits = 0
        elif is_left_to_newer_code(ended, error):
            waits += 1
            if waits >= _MAX_WAITS:
                return True
    return False


def is_left_to_newer_code(ended: str | None, error: str) -> bool:
    """Return whether a run with this stored outcome and error requeued its job for a worker with newer code."""
    return ended == Ended.SNOOZE and error.startswith(WAITS_FOR_NEWER_CODE)


def count_repeats(history: History) -> int:
    """Count the outcomes of `repeat_on_newer_code` in a job's earlier runs.

    The count starts again after a run that went on until its worker stopped or its flow had to wait. A job that lives
    through many deploys thus gets the full number of repeats in each.
    """
    repeats = 0
    for ended, error in history:
        if ended in (Ended.RELEASE, Ended.WAIT):
            repeats = 0
        elif error.startswith(WAITS_FOR_NEWER_CODE) and error.endswith(_STARTS_AGAIN):
            repeats += 1
    return repeats


def repeat_on_newer_code(claim: Claim, unknown: str, repeats: int, deadline_us: int | None) -> Outcome | None:
    """Return an outcome that requeues a job whose task or step has started, and will start again from the top.

    Return None if `repeats`, the result of `count_repeats`, has reached its limit. The delays grow longer than those of
    `leave_to_newer_code`, so that old workers repeat the work only a few times. `deadline_us` is the job's deadline,
    counted from its enqueue.
    """
    if repeats >= _MAX_REPEATS:
        return None
    delay_us = _within_limit(claim, SECOND << repeats, deadline_us)
    return _requeue(_reason(unknown) + _STARTS_AGAIN, delay_us, started=True, resumes=False)


def _within_limit(claim: Claim, delay_us: int, limit_us: int | None) -> int:
    """Shorten a pause that would last past the job's deadline or expiry, because a newer worker may come in time."""
    if limit_us is None:
        return delay_us
    left_us = claim.created_at + limit_us - claim.claimed_at
    return min(delay_us, max(SECOND, left_us // 2))


def _reason(unknown: str) -> str:
    return (
        f"{WAITS_FOR_NEWER_CODE} for up to an hour, because the last worker did not know {clip(unknown, _PATH_CHARS)}"
    )


def _requeue(reason: str, delay_us: int, *, started: bool, resumes: bool) -> Outcome:
    return Outcome(
        Ended.SNOOZE, error=storable(reason), delay_us=delay_us, started=started, is_release=True, resumes=resumes
    )


def unknown_in_arguments(codec: Codec, text: str) -> str:
    """Describe what this code does not know in stored arguments that it has failed to decode, or return ""."""
    if path := codec.unknown_argument(text):
        return f"the argument {path}"
    return f"the value of the argument {path}" if (path := codec.unknown_argument_choice(text)) else ""


def unknown_in_result(codec: Codec, text: str, subject: str, classes: Collection[str] | None = None) -> str:
    """Describe the field or enum value of a stored result or event that this code does not know, or return "".

    `subject` names the whole value, as in "the result of plan". If `classes` is given, only the classes with these names
    are checked.
    """
    if path := codec.unknown_result_field(text, classes):
        return f"the field {path} in {subject}"
    if (path := codec.unknown_result_choice(text, classes)) is None:
        return ""
    try:
        codec.decode_result(text)
    except Exception:  # noqa: BLE001  constructors of the user's types may raise anything
        return f"the value of {path} in {subject}" if path else subject
    return ""
