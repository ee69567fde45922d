"""Group commit: write the jobs of several callers in one transaction, and give each caller its own result."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from threading import Lock, get_ident
from uuid import UUID

from relet.errors import NotFound, OutcomeUnknown, Refused, ReletError, StoreError, Unconfirmed, UniqueConflict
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
        """Record that the jobs were not written, or that the outcome is unknown, and wake the caller."""
        self.error = error
        self.done = True
        self.wake()

    def result(self) -> list[Enqueued]:
        """Return one result per job, in order, or raise the recorded error."""
        if self.error is not None:
            raise self.error
        return self._result


class CommitLeadership:
    """Lets one thread (the leader) commit the enqueue requests of all threads, while the other threads sleep.

    Simply letting all threads wait for the connection's lock would be slower. Each would have to acquire the lock just
    to read its result, and a new thread could get in between and commit only its own jobs.

    Correctness depends only on that lock, not on this class. A thread that is never woken tries the lock after a
    timeout.
    """

    def __init__(self) -> None:
        self._leader: tuple[EnqueueTicket, int] | None = None
        """The leader, which is the thread that commits for all waiting threads: its own enqueue request and thread id.
        """
        self._asleep: deque[EnqueueTicket] = deque()

    def wait_for_result_or_leadership(self, ticket: EnqueueTicket, seconds: float) -> None:
        """Block until this enqueue request has its result, or until the caller must commit the waiting requests itself.

        Also returns if `seconds` pass without a wake-up.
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
        try:  # Recheck before sleeping, because a committing thread that has just finished will not wake this caller.
            return self._leader is None or ticket.done or waiter.acquire(timeout=seconds)
        finally:
            ticket.waiter = None

    def step_down(self, ticket: EnqueueTicket) -> None:
        """Give up the role of committing for all waiting threads, if the thread that made this enqueue request has it.

        If no thread has the role afterwards, the one that has slept longest is woken to take it over.
        """
        if (leader := self._leader) is not None and leader[0] is ticket:
            self._leader = None
        with suppress(IndexError):  # Another thread may have woken the last sleeping caller.
            while self._asleep and self._leader is None and not self._asleep.popleft().wake():
                pass


def commit_group(get_store: Callable[[], Store], tickets: Sequence[EnqueueTicket]) -> None:
    """Open the store, write the jobs of all these enqueue requests, and give each request its result.

    A store error fails all of them.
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
    """Write all these enqueue requests in one transaction. If that is refused, write each separately, so that only the
    invalid one fails.

    Raises StoreError.
    """
    if len(tickets) > 1 and _try_write_together(store, tickets):
        return
    for ticket in tickets:
        try:
            ticket.succeed(_enqueue_with_retries(store, ticket.jobs, ticket.batches))
        except StoreError:
            raise
        except Exception as error:  # noqa: BLE001  Any other error is raised to this ticket's caller.
            ticket.fail(error)


def _try_write_together(store: Store, tickets: Sequence[EnqueueTicket]) -> bool:
    """Try to write all these enqueue requests in one transaction.

    Returns False if the jobs of one request were refused.
    """
    try:
        jobs = [job for ticket in tickets for job in ticket.jobs]
        written = _enqueue_with_retries(store, jobs, [new for ticket in tickets for new in ticket.batches])
    except (StoreError, SelfDeadlock):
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
        # Raise these errors as they are. The store raises them only after it has checked whether the first attempt
        # wrote the jobs, so there is nothing left to find out.
        except (Unconfirmed, UniqueConflict):
            raise
        except (Refused, NotFound) as error:
            raise _unknown_outcome_error(jobs, batches) from error
        except StoreError:
            continue
    raise _unknown_outcome_error(jobs, batches) from unknown


def _unknown_outcome_error(jobs: Sequence[NewJob], batches: Sequence[NewBatch]) -> OutcomeUnknown:
    """Build the error for an enqueue with an unknown outcome.

    It warns that a new call would create jobs with new ids.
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
