"""Every error that Relet raises.

    ReletError
    ├── UsageError (ValueError)          the caller asked for something that cannot be; nothing was written
    │   ├── PayloadError                 arguments or a result that cannot be encoded or decoded
    │   ├── SettingsError                a setting that is wrong or dangerous
    │   └── DefinitionError              a task that cannot be declared like this
    ├── NotFound (LookupError)           no such job, queue, task, worker or dead letter
    ├── Refused                          the state of the thing forbids it; nothing was changed
    │   └── UniqueConflict               another job holds the unique key
    ├── StoreError                       the store did not do its part
    │   ├── StoreUnavailable             it could not be reached; nothing was written
    │   ├── StoreFull                    no room on its disk; nothing was written
    │   ├── Contended                    it asks to repeat (busy, deadlock, lock timeout); nothing was written
    │   ├── OutcomeUnknown               the answer to a write was lost: it may or may not have happened
    │   │   └── Unconfirmed              it is written, but a standby has not confirmed it
    │   ├── Unstorable                   it does not take what was to be written, for what it is; nothing was written
    │   └── SchemaMismatch               its schema is not one that this version may write to
    ├── LeaseLost                        this worker no longer holds the job; what it writes is refused
    ├── ModuleFailed                     a WebAssembly module could not be loaded, or exited with an error
    ├── StepFailed                       a step of this flow has failed for good
    ├── JobFailed                        the awaited job is dead
    ├── JobCancelled                     the awaited job was cancelled
    ├── ResultTimeout (TimeoutError)     the awaited job has not ended in time; it goes on
    └── Verdict                          what a task raises to say how its run ends (see relet.job.outcome)
        ├── Snooze, RetryLater           again later: without, or at the cost of, an attempt
        │   └── BreakerOpen (a Snooze)   a circuit breaker lets nothing pass now
        ├── Reject                       never again: to the dead letters
        └── Cancel                       not needed any more

A message says what happened, what it means for the data, and what to do.
"""

from __future__ import annotations

from uuid import UUID


class ReletError(Exception):
    """The root of all errors of this package."""


class UsageError(ReletError, ValueError):
    """An argument or a call is invalid. Nothing was written."""


class PayloadError(UsageError):
    """Arguments or a result cannot be encoded or decoded. `path` names the place, such as `order.lines[3]`."""

    def __init__(self, message: str, *, path: str = "", stored: str | None = None) -> None:
        super().__init__(message)
        self.path = path
        self.stored = stored
        """Of a result that would come back as another value: its JSON all the same."""


class SettingsError(UsageError):
    """A setting is invalid or unsafe. Nothing was started."""


class DefinitionError(UsageError):
    """The declaration of a task is invalid."""


class NotFound(ReletError, LookupError):
    """There is no such job, queue, task, worker or dead letter (any more)."""


class Refused(ReletError):
    """The current state of the job, queue or other object does not allow this. Nothing was changed."""


class UniqueConflict(Refused):
    """An unfinished job (`holder`) has the same unique key, and either `on_conflict` is "raise" or that job cannot take the place
    of this call. Nothing was written."""

    def __init__(self, message: str, *, key: str, holder: UUID) -> None:
        super().__init__(message)
        self.key = key
        self.holder = holder


class StoreError(ReletError):
    """The store did not do its part."""


class StoreUnavailable(StoreError):
    """The store could not be reached, or refused to write. Nothing was written."""


class StoreFull(StoreError):
    """The store has no room left. Nothing was written; make room and repeat."""


class Contended(StoreError):
    """The engine asks to repeat: busy, deadlock, serialization failure or lock timeout. Nothing was written."""


class OutcomeUnknown(StoreError):
    """The answer to a write was lost: it may or may not have happened.

    What is written again under the same identity (job id, or job, session and claim number) is written once, and gets the
    first one's answer. `enqueue` has done so before it raises this. Calling it again makes another job, unless that has a
    unique key; any other call can be repeated.
    """


class Unconfirmed(OutcomeUnknown):
    """The write is committed on this server, but the standby that should confirm it has not: a failover may undo it.

    Somebody has ended the wait for the standby, so the call is not repeated by itself. A repetition waits for it again.
    """


class Unstorable(StoreError):
    """The engine does not take what was to be written, for what it is: to repeat it helps nobody. Nothing was written."""


class SchemaMismatch(StoreError):
    """The store's schema is not one that this version may write to. Nothing was written."""


class LeaseLost(ReletError):
    """This worker has lost the job, which another worker may be running. The store refuses all writes of this run."""


class ModuleFailed(ReletError):
    """A WebAssembly module could not be loaded, or exited with an error. The attempt has failed."""


class StepFailed(ReletError):
    """A step of this flow has failed for good. The original exception is not kept: `kind` is the name of its class, and every
    later run raises the same StepFailed. If the flow does not catch it, the flow dies and its steps are undone."""

    def __init__(self, message: str, *, step: str, kind: str, error: str, stack: str, tries: int) -> None:
        super().__init__(message)
        self.step = step
        self.kind = kind
        self.error = error
        self.stack = stack
        self.tries = tries


class JobFailed(ReletError):
    """The awaited job is dead. `error`, `stack` and `attempts` hold its last error, traceback and number of failed attempts."""

    def __init__(self, message: str, *, job_id: UUID, error: str, stack: str, attempts: int) -> None:
        super().__init__(message)
        self.job_id = job_id
        self.error = error
        self.stack = stack
        self.attempts = attempts


class JobCancelled(ReletError):
    """The awaited job was cancelled, for the reason in `reason`."""

    def __init__(self, message: str, *, job_id: UUID, reason: str) -> None:
        super().__init__(message)
        self.job_id = job_id
        self.reason = reason


class ResultTimeout(ReletError, TimeoutError):
    """The awaited job did not end within the timeout. The job itself is not stopped."""


class Verdict(ReletError):
    """The base class of what a task raises (or returns) to choose how its run ends."""


class ReletWarning(UserWarning):
    """Something works, but not as it should. The message says why, and what to do instead."""
