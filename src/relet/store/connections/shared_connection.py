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
"""How long a thread waits for the app's shared database connection before it checks for a deadlock.

In such a deadlock, the waiting thread has a transaction open, which blocks the thread that is using the connection.
"""

SAVEPOINT_TIMEOUT_US = 30 * SECOND
"""How long a call waits while another thread or coroutine is in a nested block of the same transaction."""


class Withdrawn(Exception):
    """An enqueue was cancelled while it waited for its commit, so its jobs were not written."""


class SharedConnection:
    """A store connection that several threads can use. Their enqueues are collected and committed together.

    A thread can call the store in the middle of its own store call, from a signal handler, a `__del__` method or a
    logging handler. With an ordinary lock, the thread would wait for itself forever. This class uses a re-entrant lock,
    so that it can detect the nested call.
    """

    def __init__(
        self,
        open_store: Callable[[], Store],
        store: Store | None = None,
        *,
        location: str = "",
        is_transaction: bool = False,
    ) -> None:
        """Wrap a store connection so that several threads can share it.

        Set `is_transaction` if `store` has an open transaction, whose writes other connections cannot see yet.
        """
        self.location = location
        self.is_transaction = is_transaction
        self.uncommitted_ids: set[bytes] = set()
        """The ids of the jobs and batches that the open transaction has written but not yet committed."""
        self.connection: object = None
        """The database driver's connection, if this object wraps an open transaction. Otherwise None.

        If the user passes this connection as the `tx` of an enqueue, Relet must write the jobs through this object.
        """
        self._open = open_store
        self._lock = RLock()
        self._busy = False
        self._savepoint: tuple[int, Condition] | None = None
        """Makes other callers wait while one thread has a savepoint open. It is None if no savepoint is open.

        The tuple holds that thread's id and the `Condition` on which the others wait.
        """
        self._leadership = CommitLeadership()
        self._give_way = False
        """A flag that breaks a deadlock between two threads, by aborting a wait for the database's write lock.

        Thread A holds the write lock in an open transaction, and waits for this connection. Thread B is committing
        enqueues on this connection, and waits for the write lock. A sets the flag to make B give up.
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
        """Wait until the jobs of this enqueue request are committed, and return one result per job.

        Any of the waiting threads may do the commit.

        Waiting is impossible if this thread is already inside a store call, as can happen in a signal handler. This
        method then returns at once. The jobs are written after the interrupted call, and a failure is only logged.
        """
        try:
            self._leadership.wait_for_result_or_leadership(ticket, DEADLOCK_CHECK_AFTER_S)
            if not ticket.done and not self._lead_group_commit(ticket):
                return [Enqueued(job.id, True) for job in ticket.jobs]
        except BaseException:
            self.withdraw(ticket)  # Cancel the enqueue, or its jobs could be written after this error.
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
        """Commit the pending enqueues of all threads, in groups, until this thread's own enqueue (`ticket`) is done.

        The connection is locked meanwhile.

        If a signal handler, for example, has interrupted a store call in this thread, the connection is busy. The
        enqueue is then postponed until that call has finished, and this returns False.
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
                    "This synchronous call would deadlock. It must wait for another coroutine to leave a nested "
                    "app.transaction() block, but waiting would block the event loop that runs that coroutine. Nothing "
                    "was done. In async code, use the awaitable methods."
                )
            if not ended.wait(SAVEPOINT_TIMEOUT_US / SECOND):
                raise Contended(
                    f"This call timed out after waiting {SAVEPOINT_TIMEOUT_US // SECOND} s for another thread or "
                    "coroutine to leave a nested app.transaction() block of the same transaction. Nothing was done. If "
                    "that block waits for this call, start the call inside the block."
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
                # This thread holds the database's write lock, and another thread needs that lock to write this request.
                # Tell the other thread to put the request back in the queue, where it can be cancelled.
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
        """Block further use of this connection, because its transaction is about to end.

        If a store call is still running, wait for it first. For example, a call keeps running in its helper thread
        after its async caller is cancelled.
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
        """Return the store, set up to stop waiting for the database's write lock if that wait would deadlock.

        In such a deadlock, this thread has the shared connection and needs the write lock. Another thread has the write
        lock and needs the shared connection.
        """
        store = self._get_or_open_store()
        store.set_give_way_check(self._should_give_way)
        return store

    def _write_deferred(self) -> None:
        """Write the jobs whose enqueue interrupted another store call, for example from a signal handler.

        Those jobs had to wait because the connection was busy.

        A signal handler can interrupt this method too. Its jobs are written in the same call, because no further store
        call may follow.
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
        """Log the failure of a postponed enqueue, and retry it later if the error is temporary.

        An enqueue is postponed if it interrupts another store call, for example from a signal handler. Its caller has
        moved on by now, and cannot receive an exception.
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
    """Wrap the open transaction of `store` in a `SharedConnection`, so that store calls can join the transaction.

    For a nested transaction, `outer` is the wrapper of the enclosing one.
    """
    shared = SharedConnection(_refuse_reentrant_call, store, location=location, is_transaction=True)
    shared.connection = connection
    if outer is not None:
        shared.uncommitted_ids = outer.uncommitted_ids
        shared._lock = outer._lock  # pyright: ignore[reportPrivateUsage]  Both use one connection.
    return shared


def _refuse_reentrant_call() -> Store:
    raise UsageError(
        "This call cannot use the database, because it interrupted another call in an open transaction. That can "
        "happen in a signal handler, a __del__ method or a logging handler. Nothing was done. Such code can only "
        "enqueue jobs, so make this call elsewhere."
    )


def _take_next_group(queue: deque[EnqueueTicket]) -> list[EnqueueTicket]:
    """Remove and return the oldest enqueue requests, up to `MAX_JOBS_PER_COMMIT` jobs in total.

    The first request is always taken, even if it alone has more jobs.
    """
    tickets: list[EnqueueTicket] = []
    count = 0
    while queue:
        try:
            ticket = queue.popleft()
        except IndexError:  # Another thread has withdrawn the last request since the `while` check.
            break
        count += len(ticket.jobs)
        if tickets and count > MAX_JOBS_PER_COMMIT:
            queue.appendleft(ticket)
            break
        tickets.append(ticket)
    return tickets
