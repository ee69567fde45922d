"""A store connection that several threads share, and the handling of calls that interrupt other calls."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from contextlib import closing, contextmanager, suppress
from threading import get_ident
from uuid import UUID

from relet.errors import Contended, OutcomeUnknown, StoreFull, StoreUnavailable, UsageError
from relet.job.job import NewJob
from relet.logs import get_logger
from relet.store.connections.commit_queue import CommitQueue, EnqueueRequest, enqueue_with_retries
from relet.store.connections.lender import ConnectionLender
from relet.store.db.call_timer import CallKind, CallTimer, start_timer
from relet.store.port.store import Store
from relet.store.port.values import Enqueued


class SharedConnection:
    """A store connection that several threads can use. Their enqueues are collected and committed together.

    A thread can call the store in the middle of its own store call, from a signal handler, a `__del__` method or a
    logging handler. Such a call must not wait for the call that it has interrupted.
    """

    def __init__(
        self,
        open_store: Callable[[], Store],
        store: Store | None = None,
        *,
        location: str = "",
        is_transaction: bool = False,
        allows_spares: Callable[[], bool] = lambda: False,
    ) -> None:
        """Set `is_transaction` if `store` has an open transaction, whose writes other connections cannot see yet."""
        self.location = location
        self.is_transaction = is_transaction
        self.uncommitted_ids: set[bytes] = set()
        """The ids of the jobs and batches that the open transaction has written but not yet committed."""
        self.on_commit: list[Callable[[], object]] = []
        """The functions to call once the open transaction of `app.transaction()` has committed."""
        self.connection: object = None
        """The database driver's connection, if this object wraps an open transaction. Otherwise None.

        If the user passes this connection as the `tx` of an enqueue, Relet must write the jobs through this object.
        """
        self._open = open_store
        self.lender = ConnectionLender(open_store, store, allows_spares)
        self.commit_queue = CommitQueue(self.lender)
        self._deferred: dict[int, deque[EnqueueRequest]] = {}
        """For each thread that is in a call, the enqueues that have interrupted it. They are written when it ends."""
        self._failed_deferred: deque[EnqueueRequest] = deque()
        """Deferred enqueues that met a temporary error. They are tried again after the next call."""

    @property
    def store(self) -> Store | None:
        """The shared connection, or None if it is not open."""
        return self.lender.store

    @contextmanager
    def use(self, kind: CallKind = "write", timeout_us: int = 0) -> Generator[Store]:
        """Give this thread exclusive use of a connection until the block ends."""
        thread = get_ident()
        timer = start_timer(timeout_us)
        if thread in self._deferred:
            with timer, closing(self._open()) as other:
                yield other
            return
        self._deferred[thread] = deque()
        try:
            with self.lender.lend(kind, timer) as store, timer:
                yield store
        finally:
            self._write_deferred(self._deferred.pop(thread))

    def try_commit_alone(self, job: NewJob, timer: CallTimer) -> list[Enqueued] | None:
        """Write a job at once if it has no commit to share. Return None, with nothing written, if it must queue.

        The commit queue also handles the waits that could block other threads: for a key that an open transaction
        holds, and for SQLite's write lock.
        """
        store = self.lender.store
        if store is None or store.has_single_writer or self.is_transaction or job.options.unique or job.idempotency_key:
            return None
        thread = get_ident()
        if thread in self._deferred or self.commit_queue.requests:
            return None
        self._deferred[thread] = deque()
        try:
            return self.lender.call_if_idle("enqueue", timer, lambda store: enqueue_with_retries(store, [job], ()))
        finally:
            self._write_deferred(self._deferred.pop(thread))

    def try_commit(self, request: EnqueueRequest, kind: CallKind) -> list[Enqueued] | None:
        """Wait for the commit of a request, and return one result per job, or None if its unique key is still blocked.

        Waiting is impossible if this thread is already inside a store call, as can happen in a signal handler. This
        method then returns at once. The jobs are written after the interrupted call, and a failure is only logged.
        """
        thread = get_ident()
        if thread in self._deferred:
            self._deferred[thread].append(request)
            return [Enqueued(job.id, True) for job in request.jobs]
        self._deferred[thread] = deque()
        try:
            self.commit_queue.process(request, kind)
        finally:
            self._write_deferred(self._deferred.pop(thread))
        if not request.done:
            return None
        results = request.result()
        if self.is_transaction:
            self.uncommitted_ids.update(
                [result.job_id for result in results if result.created], [batch.id for batch in request.batches]
            )
        return results

    def finish(self) -> None:
        """Block further use of this connection, because its transaction is about to end.

        If a store call is still running, wait for it first. For example, a call keeps running in its helper thread
        after its async caller is cancelled.
        """
        with self.lender.lock:
            self.lender.store = None
            self.lender.end_savepoint()

    def _write_deferred(self, deferred: deque[EnqueueRequest]) -> None:
        """Write the jobs whose enqueue has interrupted this thread's call, or interrupts this method."""
        while self._failed_deferred:
            with suppress(IndexError):  # Another thread may have just emptied the deque.
                deferred.append(self._failed_deferred.popleft())
        while deferred:
            request = deferred.popleft()
            request.timer = start_timer(0)  # Its caller has been told that it succeeded, so it gets the full time.
            try:
                self._deferred[get_ident()] = deferred
                while not request.done:
                    self.commit_queue.process(request, request.kind)
            finally:
                del self._deferred[get_ident()]
            if request.error is not None:
                self._handle_deferred_failure(request, request.error)

    def _handle_deferred_failure(self, request: EnqueueRequest, error: Exception) -> None:
        """Log the failure of a postponed enqueue, and retry it later if the error is temporary.

        An enqueue is postponed if it interrupts another store call, for example from a signal handler. Its caller has
        moved on by now, and cannot receive an exception.
        """
        jobs = ", ".join(f"{job.task} ({UUID(bytes=job.id)})" for job in request.jobs[:10])
        if isinstance(error, (StoreUnavailable, StoreFull, Contended, OutcomeUnknown)):
            again = EnqueueRequest(request.jobs, request.batches, start_timer(0))
            self._failed_deferred.append(self.commit_queue.submit(again))
            get_logger("relet.enqueue").warning(
                "Could not write %s yet, and will retry on the next store call. The enqueue came from code that "
                "interrupted another call (for example, a signal handler). Error: %s",
                jobs,
                error,
            )
        else:
            get_logger("relet.enqueue").error(
                "Failed to enqueue %s. The enqueue came from code that interrupted another call (for example, a "
                "signal handler). Error: %s",
                jobs,
                error,
            )


def transaction_connection(
    store: Store, location: str, connection: object, outer: SharedConnection | None = None
) -> SharedConnection:
    """Wrap the open transaction of `store` in a `SharedConnection`, so that store calls can join the transaction.

    For a nested transaction, `outer` is the wrapper of the enclosing one.
    """
    shared = SharedConnection(_refuse_reentrant_call, store, location=location, is_transaction=True)
    shared.connection = connection
    if outer is not None:
        shared.uncommitted_ids = outer.uncommitted_ids
        shared.lender.lock = outer.lender.lock  # Both use one connection.
    return shared


def _refuse_reentrant_call() -> Store:
    raise UsageError(
        "This call cannot use the database, because it interrupted another call in an open transaction. That can "
        "happen in a signal handler, a __del__ method or a logging handler. Nothing was done. Such code can only "
        "enqueue jobs, so make this call elsewhere."
    )
