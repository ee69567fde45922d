"""The possible outcomes of a run, and the exceptions that a task raises or returns to choose one."""

from __future__ import annotations

from enum import StrEnum

import msgspec

from relet.errors import Verdict
from relet.job.duration import Duration, to_us
from relet.job.moment import from_at


class Snooze(Verdict):
    """Raise this in a task to run the job again after `delay` without using an attempt."""

    def __init__(self, delay: Duration, reason: str = "") -> None:
        super().__init__(reason or "snoozed")
        self.delay_us = to_us(delay, name="delay")
        self.reason = reason


class BreakerOpen(Snooze):
    """Raised when a call is refused because its circuit breaker is open. `until` (UTC) is the time to try again.

    If a task does not catch it, the job runs again at that time, or when the breaker has closed, without using an
    attempt.
    """

    def __init__(self, breaker: str, until: int, delay_us: int, because: str) -> None:
        reason = f"breaker {breaker} is open{f': {because}' if because else ''}"
        super().__init__(delay_us / 1_000_000, reason)
        self.delay_us = delay_us
        self.breaker = breaker
        self.until = from_at(until)
        self.because = because


class RetryLater(Verdict):
    """Raise this in a task to fail the attempt and retry after `delay` instead of the usual backoff.

    It uses an attempt.
    """

    def __init__(self, delay: Duration, reason: str = "") -> None:
        super().__init__(reason or "asked to retry later")
        self.delay_us = to_us(delay, name="delay")
        self.reason = reason


class Reject(Verdict):
    """Raise this in a task to make the job a dead letter at once, without retries."""

    def __init__(self, reason: str = "") -> None:
        super().__init__(reason or "rejected")
        self.reason = reason


class Cancel(Verdict):
    """Raise this in a task to end the job as cancelled."""

    def __init__(self, reason: str = "") -> None:
        super().__init__(reason or "cancelled by the task")
        self.reason = reason


class Ended(StrEnum):
    """The way in which a run ended, as recorded in the job's history of attempts."""

    SUCCESS = "success"
    FAILURE = "failure"
    TIMEOUT = "timeout"
    RETRY_LATER = "retry_later"
    SNOOZE = "snooze"
    WAIT = "wait"
    """The job is a flow that was suspended to wait for a time, an event or its child jobs.

    Its worker is free meanwhile.
    """
    REJECT = "reject"
    CANCEL = "cancel"
    EXPIRE = "expire"
    DEADLINE = "deadline"
    """The job's deadline passed before it finished, so it is not retried."""
    CHILD_DIED = "child_died"
    """The job's own child process died. This counts as a failed attempt."""
    CRASH = "crash"
    """The process died while this was the only job running in it, so the job is blamed for the crash."""
    RELEASE = "release"
    LOST = "lost"
    """The worker that held the job died or lost its connection. The process that requeues the job records this."""


class Outcome(msgspec.Struct, frozen=True, gc=False):
    """The outcome of one run of a job, before the retry policy is applied.

    Its text fields, such as the error message, have already been made safe to store.
    """

    ended: Ended
    result: str | None = None
    error: str = ""
    stack: str = ""
    delay_us: int | None = None
    """The delay that the task requested with `Snooze` or `RetryLater`."""
    retryable: bool = True
    """For a failure, whether the task's retry policy allows retrying this error."""
    spares: tuple[str, ...] = ()
    """For a failure, the names of the circuit breakers that ignore this error."""
    breaker: str | None = None
    """For a postponed job, the name of what blocked it: an open circuit breaker, or a customer's pause or throttle."""
    outage: bool = False
    """For a failure, whether the error indicates that an external service is unavailable."""
    is_release: bool = False
    """Whether the worker itself requeued this postponed job. That is counted in `Counters.releases`."""
    started: bool = True
    """False if the worker returned the job without calling the task's function. The job can then still expire."""
    defect: bool = False
    """Whether a bug in the code caused the failure. A flow that fails this way is not rolled back automatically."""
    resumes: bool = False
    """True if a suspended flow will continue where it stopped, as opposed to retrying or restarting from the top."""


class FlowSuspended(Verdict):
    """The value returned in place of a result when a flow is suspended, so that its worker is free while it waits."""

    def __init__(self, outcome: Outcome) -> None:
        super().__init__(outcome.error)
        self.outcome = outcome


def success(result: str | None) -> Outcome:
    """Return the outcome of a run whose function returned normally."""
    return Outcome(Ended.SUCCESS, result=result)


def from_verdict(verdict: Verdict) -> Outcome:
    """Convert a `Snooze`, `RetryLater`, `Reject` or `Cancel` from a task into an outcome."""
    match verdict:
        case FlowSuspended():
            return verdict.outcome
        case Snooze():
            breaker = verdict.breaker if isinstance(verdict, BreakerOpen) else None
            return Outcome(Ended.SNOOZE, error=str(verdict.reason), delay_us=verdict.delay_us, breaker=breaker)
        case RetryLater():
            return Outcome(Ended.RETRY_LATER, error=str(verdict), delay_us=verdict.delay_us)
        case Reject():
            return Outcome(Ended.REJECT, error=str(verdict))
        case _:
            return Outcome(Ended.CANCEL, error=str(verdict))
