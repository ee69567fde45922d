"""A store connection that several threads share.

The thread that holds its lock commits the enqueues of all waiting threads together.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, closing, contextmanager
from threading import Condition, RLock, get_ident
from uuid import UUID

from relet.errors import Contended, OutcomeUnknown, StoreFull, StoreUnavailable, UsageError
from relet.logs import get_logger
from relet.runtime.clock import MS, SECOND, pause
from relet.store.connections.group_commit import CommitLeadership, EnqueueTicket, commit_group
from relet.store.db.db_connection import EnqueueGaveWay
from relet.store.port.store import Store
from relet.store.port.values import Enqueued

MAX_JOBS_PER_COMMIT = 2_000
"""The approximate maximum number of jobs in one group commit. The jobs of one caller are never split."""


DEADLOCK_CHECK_AFTER_S = 0.25
"""How long a caller waits for the shared connection before it checks for a deadlock with its own open transaction."""

SAVEPOINT_TIMEOUT_US = 30 * SECOND
"""How long a call waits for concurrent code to leave a nested block (a savepoint) of the same transaction."""


class Withdrawn(Exception):
    """The caller stopped waiting for these jobs, and they were not written."""


class SharedConnection:
    """A store connection that several threads can use. Their enqueues are collected and committed together.

    A signal handler, a `__del__` method or a logging handler may call the store while the same thread is already inside
    a store call. Waiting for the interrupted call would deadlock. The connection's lock is therefore re-entrant, which
    lets this class detect that case.
    """

    def __init__(
        self,
        open_store: Callable[[], Store],
        store: Store | None = None,
        *,
        location: str = "",
        is_transaction: bool = False,
    ) -> None:
        """Set `is_transaction` if `store` has a transaction open, whose writes other connections cannot see yet."""
        self.location = location
        self.is_transaction = is_transaction
        self.uncommitted_ids: set[bytes] = set()
        """The ids of the jobs and batches that the open transaction has written but not yet committed."""
        self.connection: object = None
        """The database driver's connection on which the transaction is open.

        Jobs that are enqueued with that connection as `tx` are written through this `SharedConnection`.
        """
        self._open = open_store
        self._lock = RLock()
        self._busy = False
        self._savepoint: tuple[int, Condition] | None = None
        """While a savepoint is open, the id of the thread that will end it and a condition that signals its end."""
        self._leadership = CommitLeadership()
        self._give_way = False
        """Set to make the committing thread stop waiting for the database's write lock, in order to break a deadlock.

        A caller sets it if its own open transaction holds that lock while it waits for the committing thread.
        """
        self._deferred: deque[EnqueueTicket] = deque()
        """Enqueue requests that interrupted another store call in the same thread, for example from a signal handler.

        They are written as soon as the interrupted call finishes.
        """
        self.commit_queue: deque[EnqueueTicket] = deque()
        self.store = store

    @contextmanager
    def use(self) -> Generator[Store]:
        """Give this thread exclusive use of the store until the block ends."""
        with self._checked_lock():
            self._wait_for_savepoint()
            if self._busy:
                with closing(self._open()) as other:
                    yield other
                return
            self._busy = True
            try:
                yield self._get_or_open_store()
            finally:
                self._busy = False
                if self._deferred:
                    self._write_deferred()

    def submit(self, ticket: EnqueueTicket) -> EnqueueTicket:
        """Queue an enqueue request without blocking.

        The next commit writes it together with the other waiting requests.
        """
        self.commit_queue.append(ticket)
        return ticket

    def withdraw(self, ticket: EnqueueTicket) -> bool:
        """Cancel a waiting enqueue request. Returns False if its jobs are already written or being written."""
        try:
            self.commit_queue.remove(ticket)
        except ValueError:
            return False
        ticket.fail(Withdrawn())
        return True

    def wait_for_group_commit(self, ticket: EnqueueTicket) -> list[Enqueued]:
        """Block until this thread or another one has committed the jobs of this enqueue request, and return one result
        per job.

        A call that interrupted another one in this thread (for example, from a signal handler) returns at once. Its
        jobs are written when the interrupted call finishes, and any failure is logged.
        """
        try:
            self._leadership.wait_for_result_or_leadership(ticket, DEADLOCK_CHECK_AFTER_S)
            if not ticket.done and not self._lead_group_commit(ticket):
                return [Enqueued(job.id, True) for job in ticket.jobs]
        except BaseException:
            self.withdraw(ticket)  # The wait was interrupted, so the jobs must not be written later.
            raise
        finally:
            self._leadership.step_down(ticket)
        results = ticket.result()
        if self.is_transaction:
            self.uncommitted_ids.update(
                [result.job_id for result in results if result.created], [batch.id for batch in ticket.batches]
            )
        return results

    def _lead_group_commit(self, ticket: EnqueueTicket) -> bool:
        """Lock the connection and commit groups of waiting enqueue requests until this request has its result.

        Returns False if this call interrupted another one in the same thread, for example from a signal handler. The
        request is then written later.
        """
        with self._checked_lock(ticket):
            self._wait_for_savepoint()
            if self._busy:
                self._deferred.append(ticket)
                return False
            self._busy = True
            try:
                while not ticket.done:
                    self._commit_next_group()
            finally:
                self._busy = False
                if self._deferred:
                    self._write_deferred()
        return True

    def begin_savepoint(self, thread: int) -> None:
        """Record that `thread` has opened a savepoint.

        Other callers wait until it ends, because a rollback of the savepoint would undo their writes too.
        """
        self._savepoint = thread, Condition(self._lock)

    def end_savepoint(self) -> None:
        """Record that the savepoint has ended, and wake the callers that wait for it."""
        with self._lock:
            savepoint, self._savepoint = self._savepoint, None
            if savepoint is not None:
                savepoint[1].notify_all()

    def _wait_for_savepoint(self) -> None:
        while self._savepoint is not None:
            thread, ended = self._savepoint
            if thread == get_ident():
                raise UsageError(
                    "Another coroutine has a nested app.transaction() block open in the same transaction, and cannot "
                    "finish that block while this synchronous call blocks the thread that both run on. Nothing was "
                    "done. In async code, use the "
                    "awaitable methods."
                )
            if not ended.wait(SAVEPOINT_TIMEOUT_US / SECOND):
                raise Contended(
                    "Concurrent code has kept a nested app.transaction() block open in the same transaction for "
                    f"{SAVEPOINT_TIMEOUT_US // SECOND} s. Nothing was done. If that block waits for this call, start "
                    "the call inside the block."
                )

    def _checked_lock(self, ticket: EnqueueTicket | None = None) -> AbstractContextManager[bool]:
        """Return the connection's lock for the caller to acquire. Raises UsageError if waiting for it would deadlock.

        That happens if the thread that holds the lock is waiting for a transaction that the caller has open.
        """
        if self._lock.acquire(timeout=DEADLOCK_CHECK_AFTER_S):
            self._lock.release()
        else:
            self._raise_if_deadlocked(ticket)
        return self._lock

    def _raise_if_deadlocked(self, ticket: EnqueueTicket | None) -> None:
        try:
            if self.store is not None:
                self.store.raise_if_caller_holds_lock()
        except UsageError:
            while ticket is not None and not self.withdraw(ticket):
                if ticket.done:
                    return
                # The committing thread has already taken this enqueue request. Ask it to put the request back, so that
                # the request can be cancelled.
                self._give_way = True
                pause(MS)
            raise

    def _should_give_way(self) -> bool:
        return self._give_way

    def close(self, timeout: float) -> None:
        """Close the connection, waiting up to `timeout` seconds for a thread that is using it.

        The next use reopens it.
        """
        if self._lock.acquire(timeout=timeout):
            try:
                store, self.store = self.store, None
                if store is not None:
                    store.close()
            finally:
                self._lock.release()

    def finish(self) -> None:
        """Refuse all further calls on this object, because its transaction is about to end.

        This first waits for a call in progress. Such a call can exist if an async caller was cancelled while a helper
        thread was still running its call.
        """
        with self._lock:
            self.store = None
            self.end_savepoint()

    def _get_or_open_store(self) -> Store:
        if self.store is None:
            self.store = self._open()
        return self.store

    def _commit_next_group(self) -> None:
        """Commit the oldest waiting enqueue requests in one transaction.

        If this is interrupted, unfinished requests go back into the queue. Writing them again is safe.
        """
        tickets = _take_next_group(self.commit_queue)
        self._give_way = False
        try:
            commit_group(self._interruptible_store, tickets)
        except BaseException as error:
            self.commit_queue.extendleft([ticket for ticket in reversed(tickets) if not ticket.done])
            if not isinstance(error, EnqueueGaveWay):
                raise
            pause(2 * MS)
        finally:
            if self.store is not None:
                self.store.set_give_way_check(None)

    def _interruptible_store(self) -> Store:
        """Return the store, set up so that another thread can interrupt its wait for the database's write lock.

        This prevents a deadlock when a thread holds that lock in an open transaction and waits for this connection.
        """
        store = self._get_or_open_store()
        store.set_give_way_check(self._should_give_way)
        return store

    def _write_deferred(self) -> None:
        """Write the jobs that were enqueued in the middle of another store call, for example by a signal handler.

        A signal handler can interrupt this method too. Its jobs are then either written at once, if the connection is
        free, or postponed as well. This method also writes those new jobs, because there may be no later call to do so.
        After a failed write, it stops picking up new ones.
        """
        remaining = len(self._deferred)
        while remaining and self._deferred:
            ticket = self._deferred.popleft()
            self._busy = True
            try:
                while not ticket.done:
                    self._commit_next_group()
            finally:
                self._busy = False
            if ticket.error is not None:
                self._handle_deferred_failure(ticket, ticket.error)
            remaining = len(self._deferred) if ticket.error is None else remaining - 1

    def _handle_deferred_failure(self, ticket: EnqueueTicket, error: Exception) -> None:
        """Log the failure of a deferred enqueue request, whose caller has already returned.

        Queue it again if the error is temporary.
        """
        jobs = ", ".join(f"{job.task} ({UUID(bytes=job.id)})" for job in ticket.jobs[:10])
        if isinstance(error, (StoreUnavailable, StoreFull, Contended, OutcomeUnknown)):
            again = self.submit(EnqueueTicket(ticket.jobs, ticket.batches))
            self._deferred.append(again)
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
    """Return a shared connection for all calls inside the transaction that is open on `store`.

    `outer` is the enclosing transaction if this one is nested.
    """
    shared = SharedConnection(_refuse_reentrant_call, store, location=location, is_transaction=True)
    shared.connection = connection
    if outer is not None:
        shared.uncommitted_ids = outer.uncommitted_ids
        shared._lock = outer._lock  # pyright: ignore[reportPrivateUsage]  Both use one connection.
    return shared


def _refuse_reentrant_call() -> Store:
    raise UsageError(
        "This call interrupted another call in an open transaction, whose connection is busy. Nothing was done. In "
        "this situation, a signal handler, a __del__ method or a logging handler can only enqueue jobs."
    )


def _take_next_group(queue: deque[EnqueueTicket]) -> list[EnqueueTicket]:
    """Remove and return as many enqueue requests from the front of the queue as fit in one commit, but at least one if
    any exist.
    """
    tickets: list[EnqueueTicket] = []
    count = 0
    while queue:
        try:
            ticket = queue.popleft()
        except IndexError:  # Another thread has just withdrawn the last enqueue request.
            break
        count += len(ticket.jobs)
        if tickets and count > MAX_JOBS_PER_COMMIT:
            queue.appendleft(ticket)
            break
        tickets.append(ticket)
    return tickets
