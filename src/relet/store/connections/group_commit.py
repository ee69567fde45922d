"""Group commit: write the jobs of several callers in one transaction, and give each caller its own result."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from threading import Lock, get_ident
from uuid import UUID

from relet.errors import (
    Contended,
    NotFound,
    OutcomeUnknown,
    Refused,
    ReletError,
    StoreError,
    Unconfirmed,
    UniqueConflict,
)
from relet.job.job import NewBatch, NewJob
from relet.runtime.clock import pause
from relet.store.db.db_connection import SelfDeadlock
from relet.store.port.store import Store
from relet.store.port.values import Enqueued

RETRY_DELAYS_US = (20_000, 200_000, 1_000_000, 3_000_000)
"""The delays before each retry of an enqueue whose reply from the database was lost.

These retries reuse the job ids, so they cannot create duplicates. A retry by the application could, because each new
call creates new ids.
"""

MAX_LOCK_TIMEOUTS = 3
"""How many requests of one group may each time out while waiting for a unique key.

After that, the group's other requests with a unique key fail at once, so that the total wait is bounded.
"""


class EnqueueTicket:
    """One caller's enqueue request while it waits to be committed together with others.

    It later holds the result or error.
    """

    __slots__ = ("_result", "batches", "done", "error", "jobs", "waiter")

    def __init__(self, jobs: Sequence[NewJob], batches: Sequence[NewBatch] = ()) -> None:
        self.jobs = jobs
        self.batches = batches
        self.done = False
        self._result: list[Enqueued] = []
        self.error: Exception | None = None
        self.waiter: Lock | None = None
        """The lock on which the caller sleeps until it is woken, or None if the caller is not asleep."""

    def wake(self) -> bool:
        """Wake the waiting caller. Returns False if the caller is not asleep."""
        waiter, self.waiter = self.waiter, None
        if waiter is not None:
            with suppress(RuntimeError):  # Two threads may wake the caller at once.
                waiter.release()
        return waiter is not None

    def succeed(self, result: list[Enqueued]) -> None:
        """Record that the jobs were written, and wake the caller."""
        self._result = result
        self.done = True
        self.wake()

    def fail(self, error: Exception) -> None:
        """Wake the caller of this enqueue with an error: the write has failed, or its outcome is unknown."""
        self.error = error
        self.done = True
        self.wake()

    def result(self) -> list[Enqueued]:
        """Return one result per job, in order, or raise the recorded error."""
        if self.error is not None:
            raise self.error
        return self._result


class CommitLeadership:
    """Chooses one thread, the leader, to commit for all threads that are enqueuing jobs at the same time.

    The other threads sleep until their jobs are written. If they competed for the connection's lock instead, each would
    have to acquire it only to find its jobs already written. A newly arrived thread could also get the lock first, and
    commit only its own jobs.

    This class is only an optimization, and the lock still protects the connection. If a sleeping thread is never woken,
    it times out and tries to take the lock itself.
    """

    def __init__(self) -> None:
        self._leader: tuple[EnqueueTicket, int] | None = None
        """The (enqueue request, thread id) of the thread that is now committing for all threads, or None."""
        self._asleep: deque[EnqueueTicket] = deque()

    def wait_for_result_or_leadership(self, ticket: EnqueueTicket, seconds: float) -> None:
        """Sleep while another thread commits the pending enqueues of all threads, including this one's (`ticket`).

        If `ticket` is done when this returns, the caller has its result. Otherwise the caller must do the commit
        itself. That happens if no other thread is committing, or if nothing has woken this thread within `seconds`.
        """
        while not ticket.done:
            if (leader := self._leader) is None:
                leader = self._leader = ticket, get_ident()
            if leader[1] == get_ident() or not self._sleep(ticket, seconds):
                return

    def _sleep(self, ticket: EnqueueTicket, seconds: float) -> bool:
        waiter = Lock()
        waiter.acquire()
        ticket.waiter = waiter
        self._asleep.append(ticket)
        # Check again before sleeping. If the committing thread has just finished, nothing would wake this one.
        try:
            return self._leader is None or ticket.done or waiter.acquire(timeout=seconds)
        finally:
            ticket.waiter = None

    def step_down(self, ticket: EnqueueTicket) -> None:
        """Give up the role of leader, the one thread that commits the enqueues of all threads.

        The thread that has waited longest is woken to take over. `ticket` is the caller's enqueue request. Nothing
        changes if another thread is the leader.
        """
        if (leader := self._leader) is not None and leader[0] is ticket:
            self._leader = None
        with suppress(IndexError):  # Another thread may have just emptied the deque.
            while self._asleep and self._leader is None and not self._asleep.popleft().wake():
                pass


def commit_group(get_store: Callable[[], Store], tickets: Sequence[EnqueueTicket]) -> None:
    """Open the store, write the jobs of all these enqueue requests, and give each request its result.

    An error of the whole store, such as an outage, fails all of them.
    """
    try:
        _write_together_or_separately(get_store(), tickets)
    except SelfDeadlock:
        raise
    except ReletError as error:
        unfinished = [ticket for ticket in tickets if not ticket.done]
        for ticket in unfinished:
            ticket.fail(_copy_error(error) if len(unfinished) > 1 else error)


def _write_together_or_separately(store: Store, tickets: Sequence[EnqueueTicket]) -> None:
    """Write all these enqueue requests in one transaction. Raises StoreError.

    If one request is invalid, the requests are written one by one instead, so that only the invalid one fails.
    """
    if len(tickets) > 1 and _try_write_together(store, tickets):
        return
    lock_timeouts: list[StoreError] = []
    for ticket in tickets:
        if len(lock_timeouts) == MAX_LOCK_TIMEOUTS and _has_unique_key(ticket):
            ticket.fail(_copy_error(lock_timeouts[-1]))
            continue
        try:
            ticket.succeed(_enqueue_with_retries(store, ticket.jobs, ticket.batches))
        except StoreError as error:
            if not _may_concern_one_key(store, error, [ticket]):
                raise
            lock_timeouts.append(error)
            ticket.fail(error)
        except Exception as error:  # noqa: BLE001  Any other error is raised to this ticket's caller.
            ticket.fail(error)


def _has_unique_key(ticket: EnqueueTicket) -> bool:
    return any(job.options.unique is not None for job in ticket.jobs)


def _may_concern_one_key(store: Store, error: StoreError, tickets: Sequence[EnqueueTicket]) -> bool:
    """Return whether the write may have failed only because another open transaction holds one of its unique keys.

    Requests without that key can then still succeed. On SQLite, an open transaction blocks all of them.
    """
    return isinstance(error, Contended) and not store.has_single_writer and any(map(_has_unique_key, tickets))


def _try_write_together(store: Store, tickets: Sequence[EnqueueTicket]) -> bool:
    """Try to write all these enqueue requests in one transaction.

    Returns False if the jobs of one request were refused, or if they may have had to wait too long for a unique key.
    """
    try:
        jobs = [job for ticket in tickets for job in ticket.jobs]
        written = _enqueue_with_retries(store, jobs, [new for ticket in tickets for new in ticket.batches])
    except SelfDeadlock:
        raise
    except StoreError as error:
        if _may_concern_one_key(store, error, tickets):
            return False
        raise
    except Exception:  # noqa: BLE001  Separate writes will show which ticket is at fault.
        return False
    results = iter(written)
    for ticket in tickets:
        ticket.succeed([next(results) for _ in ticket.jobs])
    return True


def _enqueue_with_retries(store: Store, jobs: Sequence[NewJob], batches: Sequence[NewBatch]) -> list[Enqueued]:
    """Write the jobs. If the store's reply is lost, retry with the same ids."""
    try:
        return store.enqueue(jobs, batches) if batches else store.enqueue(jobs)
    except Unconfirmed:
        raise
    except OutcomeUnknown as error:
        return _retry_after_lost_reply(store, jobs, batches, error)


def _retry_after_lost_reply(
    store: Store, jobs: Sequence[NewJob], batches: Sequence[NewBatch], unknown: OutcomeUnknown
) -> list[Enqueued]:
    """Retry an enqueue whose reply was lost. Raises OutcomeUnknown if no retry gives a definite result.

    An error from a retry does not prove that nothing was written, because the first attempt may have succeeded.
    """
    for wait_us in RETRY_DELAYS_US:
        pause(wait_us)
        try:
            return store.enqueue(jobs, batches) if batches else store.enqueue(jobs)
        # Unlike other errors, these two leave no doubt about whether the first attempt wrote the jobs.
        # The store has checked that before raising them, so stop retrying.
        except (Unconfirmed, UniqueConflict):
            raise
        except (Refused, NotFound) as error:
            raise _unknown_outcome_error(jobs, batches) from error
        except StoreError:
            continue
    raise _unknown_outcome_error(jobs, batches) from unknown


def _unknown_outcome_error(jobs: Sequence[NewJob], batches: Sequence[NewBatch]) -> OutcomeUnknown:
    """Build the error for an enqueue that may or may not have been committed.

    The message warns that enqueuing again could create duplicate jobs.
    """
    if not jobs:
        return OutcomeUnknown(
            f"The empty batch {UUID(bytes=batches[0].id)} may or may not have been created, because the store's reply "
            "was lost."
        )
    first = UUID(bytes=jobs[0].id)
    subject = f"Job {first}" if len(jobs) == 1 else f"{len(jobs)} jobs ({first} and others, all or none)"
    return OutcomeUnknown(
        f"{subject} may or may not have been enqueued. The store's reply was lost, and retries did not determine the "
        "outcome. Enqueueing again creates another job unless it has a unique key, so check first with: relet jobs "
        f"show {first}"
    )


def _copy_error(error: ReletError) -> ReletError:
    """Copy an error for another thread, because one exception object must not be raised twice."""
    copy = type(error)(*error.args)
    copy.__cause__ = error
    return copy
