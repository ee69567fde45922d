"""A worker thread's store connection, which opens on demand, reopens after failures, and classifies errors."""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from struct import error as StructError  # noqa: N812  `struct.error` is a class despite its lower-case name

from relet.errors import (
    Contended,
    OutcomeUnknown,
    SchemaMismatch,
    StoreFull,
    StoreUnavailable,
    Unstorable,
    UsageError,
)
from relet.formats.textsafe import describe
from relet.runtime.events import Emitter
from relet.store.connections.connectivity import Connectivity, mark_worker_thread
from relet.store.port.store import Store, close_quietly
from relet.work.claiming.actions import Failure

UNAVAILABLE_ERRORS = (StoreUnavailable, StoreFull, Contended, SchemaMismatch)
"""The errors that mean that the store cannot take calls at the moment. Nothing was written."""

DATA_ERRORS = (Unstorable, ValueError, OverflowError, StructError)
"""The errors with which the store or its database driver rejects the values to be written.

Only these are blamed on a job's data. Other errors may come from a bug in Relet, a lack of memory, or a user's database
trigger.
"""

REOPEN_AFTER = 3
"""The number of consecutive failures after which the connection is reopened."""


class WorkerConnection:
    """A store connection that is used by a single worker thread."""

    def __init__(self, open_store: Callable[[], Store], connectivity: Connectivity, emit: Emitter) -> None:
        self._open_store = open_store
        self._connectivity = connectivity
        self._emit = emit
        self.opened: Store | None = None
        self._borrowed: Store | None = None
        self._failures = 0
        self._losses = 0

    @property
    def store(self) -> Store:
        """The database connection to use now, which is opened if necessary. Raises StoreError."""
        self._losses = self._connectivity.failure_count
        mark_worker_thread()
        if self._borrowed is not None:
            return self._borrowed
        if self.opened is None:
            self.opened = self._open_store()
        return self.opened

    @property
    def last_call_failed(self) -> bool:
        return self._failures > 0

    @contextmanager
    def borrowing(self, loan: AbstractContextManager[Store | None]) -> Generator[None]:
        """Borrow another thread's database connection for the `with` block, and close this thread's own.

        `loan` is a context manager that yields the connection to borrow. If it yields None, this thread keeps its own.

        While database calls keep failing, only every second call uses the borrowed connection, and the others use this
        thread's own. Either one might be the only one that works: the borrowed connection may be broken, or the server
        may refuse new connections.
        """
        with nullcontext() if self._failures % 2 else loan as self._borrowed:
            try:
                if self._borrowed is not None:
                    self.close()
                yield
            finally:
                self._borrowed = None

    def answered(self, *, has_written: bool) -> None:
        """Record that a call to the store succeeded, and how long a locked file has held it up."""
        self._failures = 0
        may_be_locked = not has_written and self.opened is not None and self.opened.has_single_writer
        self._connectivity.record_success(self._losses, may_be_locked=may_be_locked)
        for since, until in () if self.opened is None else self.opened.delays():
            self._connectivity.record_outage(since, until)

    def failed(self, error: Exception) -> Failure:
        """Report a failed database call, and return whether its data was written and whether a retry can help."""
        self._failures += 1
        failure = classify_error(error)
        if not self._connectivity.record_failure(error):
            self._emit(_event_name(error), error=describe(error))
        if failure is not Failure.DATA and self._failures % REOPEN_AFTER == 0:
            self.close()
        return failure

    def close(self) -> None:
        """Close the connection. The next use opens a new one."""
        store, self.opened = self.opened, None
        close_quietly(store)


def classify_error(error: Exception) -> Failure:
    """Classify the error of a database write by whether the data was written and whether a retry can help."""
    if isinstance(error, OutcomeUnknown):
        return Failure.UNKNOWN
    if isinstance(error, UNAVAILABLE_ERRORS):
        return Failure.NOTHING
    is_data_error = isinstance(error, DATA_ERRORS) and not isinstance(error, UsageError)
    return Failure.DATA if is_data_error else Failure.DEFECT


def _event_name(error: Exception) -> str:
    match error:
        case StoreFull():
            return "store.full"
        case SchemaMismatch():
            return "store.mismatch"
        case _:
            return "store.refused"
