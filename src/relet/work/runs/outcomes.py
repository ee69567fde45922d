"""Convert a task's errors and control exceptions (`Snooze`, `Reject` and so on) into the `Outcome` of its run."""

from __future__ import annotations

from msgspec.structs import replace

from relet.codec import NOTHING_WRITTEN
from relet.errors import JobFailed, PayloadError, StepFailed, Verdict
from relet.formats.textsafe import STACK_CHARS, clip, describe, stack_of, storable
from relet.job.error_matching import causes, error_matches, is_defect, is_outage
from relet.job.outcome import Ended, Outcome, from_verdict
from relet.job.retry import Retry
from relet.job.stored_texts import RESULT_PREFIX, UNSERIALISABLE_PREFIX

REASON_CHARS = 4_000
LEASE_LOST = Outcome(Ended.RELEASE, error="the worker lost its lease")


def failure(error: BaseException, *, retryable: bool, spares: tuple[str, ...] = (), defect: bool = False) -> Outcome:
    """Return the outcome of a run that failed with this error.

    The failure does not count against the circuit breakers named in `spares`.
    """
    return Outcome(
        Ended.FAILURE,
        error=describe(error),
        stack=stack_of(error),
        retryable=retryable,
        spares=spares,
        outage=retryable and is_outage(error),
        defect=defect,
    )


def flow_failure(error: BaseException) -> Outcome:
    """Build the outcome of a flow whose step or child job has failed.

    The outcome carries the traceback of that step or job, if there is one. The flow is not retried. Its finished steps
    are undone, except when the failure looks like a programming error.
    """
    stacks = (cause.stack for cause in causes(error) if isinstance(cause, (StepFailed, JobFailed)))
    if stack := next(stacks, ""):
        # Keep any notes that were attached with `add_note`, as Python's own traceback does.
        notes = [note for note in getattr(error, "__notes__", ()) if isinstance(note, str)]
        stack = storable(clip("\n".join([stack.rstrip("\n"), *notes]), STACK_CHARS)) if notes else stack
    else:
        stack = stack_of(error)
    if is_defect(error):
        return Outcome(Ended.FAILURE, error=describe(error), stack=stack, retryable=False, defect=True)
    return Outcome(Ended.REJECT, error=describe(error), stack=stack)


def unserialisable_result(error: PayloadError) -> Outcome:
    """Return the failure of a job whose return value cannot be serialized.

    If some JSON form of the value could be produced, it is stored in place of the traceback.
    """
    problem = describe(error).removesuffix(NOTHING_WRITTEN).rstrip()
    fate = "its result is lost" if error.stored is None else "what it returned is kept here as JSON"
    message = f"{UNSERIALISABLE_PREFIX}: {problem} The function has run; {fate}, and it is not tried again."
    stack = "" if error.stored is None else clip(f"{RESULT_PREFIX}{error.stored}", STACK_CHARS)
    return Outcome(Ended.FAILURE, error=message, stack=storable(stack), retryable=False, defect=True)


def verdict(task_verdict: Verdict, now: int) -> Outcome:
    """Return the outcome of a run whose task returned or raised `Snooze`, `Reject` or a similar `Verdict`.

    The verdict's reason is arbitrary text, so it is truncated and made safe to store.
    """
    try:
        outcome = from_verdict(task_verdict, now)
    except Exception as error:  # noqa: BLE001  a user's subclass may lack its delay, or have a __str__ that raises
        return failure(error, retryable=True)
    return replace(outcome, error=storable(clip(outcome.error, REASON_CHARS)))


def is_retryable(retry: Retry, error: BaseException) -> bool:
    """Return True if the retry policy retries this error.

    A policy that retries every `Exception` also covers errors that are only a `BaseException`, such as SystemExit or a
    CancelledError raised inside the task.
    """
    if isinstance(error, Exception) or Exception not in retry.on:
        return retry.retries(error)
    return error_matches(error, (BaseException,), retry.give_up_on, one_is_enough=False)
