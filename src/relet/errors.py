"""Relet's public exception classes.

    ReletError
    ├── UsageError (ValueError)          an argument or a call is invalid; nothing was written
    │   ├── PayloadError                 arguments or a result that cannot be encoded or decoded
    │   ├── SettingsError                a setting that is wrong or dangerous
    │   └── DefinitionError              the declaration of a task is invalid
    ├── NotFound (LookupError)           no such job, queue, task, worker or dead letter
    ├── Refused                          the object's state does not allow it; nothing was changed
    │   └── UniqueConflict               another job holds the unique key or the idempotency key
    ├── StoreError                       the database failed
    │   ├── StoreUnavailable             it could not be reached; nothing was written
    │   │   └── StoreMoved               `relet move` has closed it; the message names the other store
    │   ├── StoreFull                    its disk is full; nothing was written
    │   ├── Contended                    it was busy (deadlock, lock timeout), so retry; nothing was written
    │   ├── OutcomeUnknown               the answer to a write was lost: it may or may not have happened
    │   │   └── Unconfirmed              it is written, but a standby has not confirmed it
    │   ├── Unstorable                   it rejects this data, so a retry cannot help; nothing was written
    │   └── SchemaMismatch               its schema is too old or too new for this version
    │       └── TablesMissing            some or all of Relet's tables have been dropped
    ├── LeaseLost                        this worker no longer holds the job; what it writes is refused
    ├── ModuleFailed                     a WebAssembly module could not be loaded, or exited with an error
    ├── StepFailed                       a step of this flow has failed for good
    ├── JobFailed                        the awaited job is dead
    ├── JobCancelled                     the awaited job was cancelled
    ├── ResultTimeout (TimeoutError)     the awaited job has not finished in time; it is not stopped
    └── Verdict                          raised by a task to choose how its run ends (see relet.job.outcome)
        ├── Snooze, RetryLater           run again later; only RetryLater uses an attempt
        │   └── BreakerOpen (a Snooze)   a circuit breaker is open and refused the call
        ├── Reject                       do not retry; the job becomes a dead letter
        └── Cancel                       the job is no longer needed

Each message explains what happened, what it means for the data, and what to do next.
"""

from __future__ import annotations

from uuid import UUID


class ReletError(Exception):
    """The base class of all errors that Relet raises."""

    def __reduce__(self) -> tuple[object, ...]:
        """Unpickle without calling `__init__`, which in some subclasses requires more than `args`.

        A process pool hangs if it cannot unpickle an error.
        """
        return type(self).__new__, (type(self), *self.args), {**vars(self), "args": self.args}


class UsageError(ReletError, ValueError):
    """An argument or a call is invalid. Nothing was written."""

    field: str = ""
    """The name of the invalid input, if it is known."""
    field_message: str = ""
    """The message for a form, which shows it after its own label for `field`."""


class FlowHeld(UsageError):
    """Relet has stopped a flow before it could repeat, skip or lose work. `cause` says why, and `remedy` how to go on.

    The flow becomes a dead letter at once, with the reason "held". Its steps are kept, and nothing is undone.
    """

    is_source_mistake = False
    """True if the source check has refused the flow before its first step."""

    def __init__(self, cause: str, remedy: str = "") -> None:
        super().__init__(cause, remedy)
        self.cause = cause
        self.remedy = remedy

    def __str__(self) -> str:
        return f"{self.cause} The flow is held, and its steps are kept. {self.remedy}".rstrip()


class PayloadError(UsageError):
    """Arguments or a result cannot be encoded or decoded. `path` locates the value, such as `order.lines[3]`."""

    def __init__(self, message: str, *, path: str = "", stored: str | None = None) -> None:
        super().__init__(message)
        self.path = path
        self.stored = stored
        """The JSON of a task's result that could be encoded but not read back unchanged. Otherwise None."""


class SettingsError(UsageError):
    """A setting is invalid or unsafe. Nothing was started."""


class DefinitionError(UsageError):
    """The declaration of a task is invalid."""


class NotFound(ReletError, LookupError):
    """There is no such job, queue, task, worker or dead letter (any more)."""


class Refused(ReletError):
    """The current state of the job, queue or other object does not allow this. Nothing was changed."""


class UniqueConflict(Refused):
    """An unfinished job has the same unique key, so nothing was enqueued. `holder` is that job's id.

    An enqueue with `on_conflict="raise"` raises this for a duplicate. Other enqueues raise it only if they cannot reuse
    the existing job. For example, the new job must wait for a dependency, but the existing job is already running.

    An enqueue also raises this if its `idempotency_key` was used with other arguments. `holder` is then the first job.

    Retrying a dead job or undoing a dead flow also raises this, if another job has taken the unique key meanwhile.
    """

    def __init__(self, message: str, *, key: str, holder: UUID) -> None:
        super().__init__(message)
        self.key = key
        self.holder = holder


class StoreError(ReletError):
    """The database failed. The subclass shows whether anything was written, and whether a retry can help."""


class StoreUnavailable(StoreError):
    """The database could not be reached, or is read-only. Nothing was written; retry when it is back."""

    remedy = ""
    """The part of the message that says what to do, if the cause is known."""


class StoreMoved(StoreUnavailable):
    """This database refuses writes because of `relet move`. Nothing was written.

    Either this is the old database, whose jobs are moving or have moved away. Or it is the new database, and the jobs
    are still being copied into it. The message names the other database.
    """


class StoreFull(StoreError):
    """The database's disk is full. Nothing was written; free some space, and retry."""


class Contended(StoreError):
    """The database was busy, or reported a deadlock, a serialization failure or a lock timeout. Nothing was written; retry."""


class OutcomeUnknown(StoreError):
    """The database's reply to a commit was lost, so the write may or may not have happened.

    Before `enqueue` raises this error, it has already retried with the same job id. If you call `enqueue` again, you
    may get a second job, unless the job has a unique key or a fixed `job_id`. All other calls are safe to repeat.
    """


class Unconfirmed(OutcomeUnknown):
    """The primary database committed the write, but its synchronous replica (standby) has not confirmed it.

    A failover may therefore lose the write. Relet does not retry by itself, because the wait for the replica was
    cancelled. If you repeat the call, it waits for the replica again.
    """


class Unstorable(StoreError):
    """The database rejects this data, for example because it is too large. Nothing was written, and a retry would fail too."""


class SchemaMismatch(StoreError):
    """The database's schema is too old or too new for this version of Relet.
    Nothing was written. See `relet migrate status`.
    """


class TablesMissing(SchemaMismatch):
    """Some or all of Relet's tables are missing, probably because another tool has dropped them. Nothing was written.

    Restore a backup or start again with an empty store. `relet doctor` explains how.
    """


class LeaseLost(ReletError):
    """This run no longer holds its job, because its worker has lost the lease or has given the run up, as after a timeout.

    Another run of the job may have begun. The database rejects all further writes from this one.
    """


class ModuleFailed(ReletError):
    """A WebAssembly module could not be loaded, or exited with an error. The attempt has failed."""


class StepFailed(ReletError):
    """Raised inside a flow (a durable workflow) when one of its steps has failed permanently.

    Relet does not keep the exception that made the step fail, but the attribute `kind` holds its class name. Relet
    remembers the failure, so the step raises the same StepFailed each time that the flow resumes.

    If the flow does not catch StepFailed, the whole flow fails permanently and becomes a dead letter. Relet then
    reverses its finished steps by running their `undo` tasks.

    The attribute `defect` is True after a bug such as a NameError, after a long outage, and after a direct call that has
    not raised `Reject`. Relet then runs no `undo` tasks, so that you can fix the cause and let the flow continue.
    """

    def __init__(
        self, message: str, *, step: str, kind: str, error: str, stack: str, tries: int, defect: bool = False
    ) -> None:
        super().__init__(message)
        self.step = step
        self.kind = kind
        self.error = error
        self.stack = stack
        self.tries = tries
        self.defect = defect


class JobFailed(ReletError):
    """The job whose result you were waiting for has failed permanently.

    The attributes `error`, `stack` and `attempts` hold its last error, its traceback and its count of failed attempts.
    `kind` is the error's class name, such as "ValueError" or "Reject". Without an exception, it is "TimeoutError",
    "ProcessDied", "Interrupted" or "DeadlineExceeded". A flow has the kind of the step or child job that made it fail.
    It is empty if a worker of 0.10.0 or earlier has run the job.

    In a flow, `flow.run` raises this error if its child job fails permanently. The attribute `defect` is then True if
    the cause was a bug, such as a NameError. It is also True if the job has `at_most_once` and was interrupted, so that
    it may have done its work.
    """

    def __init__(
        self, message: str, *, job_id: UUID, error: str, stack: str, attempts: int, defect: bool = False, kind: str = ""
    ) -> None:
        super().__init__(message)
        self.job_id = job_id
        self.kind = kind
        self.error = error
        self.stack = stack
        self.attempts = attempts
        self.defect = defect


class JobCancelled(ReletError):
    """The job whose result you were waiting for was cancelled. `reason` holds the reason."""

    def __init__(self, message: str, *, job_id: UUID, reason: str) -> None:
        super().__init__(message)
        self.job_id = job_id
        self.reason = reason


class ResultTimeout(ReletError, TimeoutError):
    """The job whose result you were waiting for did not finish within the timeout. The job itself is not stopped."""


class Verdict(ReletError):
    """The base class of the exceptions that a task raises (or returns) to choose how its run ends, such as `Snooze`."""


class Halted(BaseException):
    """Raised inside a task to end its run, as after a timeout, a cancel or a deploy's grace period.

    A plain function gets it at once in a child process, and after the setting `cancel_grace` in a thread. The methods
    `ctx.raise_if_cancelled`, `ctx.checkpoint` and `take` raise it too.
    `except Exception` does not catch it, so clean up in a `finally` block. If you catch it, raise it again.
    """


class ReletWarning(UserWarning):
    """A warning about a problem that does not stop Relet from working.

    The message explains the cause and the remedy.
    """
