"""Group commit: write the jobs of several callers in one transaction, and give each caller its own result."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import islice
from threading import Lock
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
from relet.runtime.clock import FAR_PAST, MS, pause
from relet.store.connections.connectivity import RECONNECT_WINDOW_US
from relet.store.connections.lender import ConnectionLender
from relet.store.db.call_timer import (
    LOCK_TIMEOUT_US,
    REPLY_TIMEOUT_US,
    WRITE_LOCK_TIMEOUT_US,
    CallKind,
    CallTimer,
    current_timer,
    steady,
)
from relet.store.db.db_connection import SelfDeadlock
from relet.store.port.store import Store
from relet.store.port.values import Enqueued

RETRY_DELAYS_US = (20_000, 200_000, 1_000_000, 3_000_000)
"""The delays before each retry of an enqueue whose reply from the database was lost.

These retries reuse the job ids, so they cannot create duplicates. A retry by the application could, because each new
call creates new ids.
"""

RETRY_LIMIT_US = REPLY_TIMEOUT_US + RECONNECT_WINDOW_US
"""How long after the start of an enqueue further retries may begin."""

KEY_PROBE_US = 2 * MS
"""The wait for a lock that only serves to find out whether a unique key is free."""


class EnqueueRequest:
    """One caller's enqueue request while it waits to be committed together with others.

    It later holds the result or error.
    """

    __slots__ = (
        "_result",
        "awaits_group",
        "batches",
        "blocked_until",
        "done",
        "error",
        "is_taken",
        "is_withdrawn",
        "jobs",
        "kind",
        "may_be_written",
        "timer",
        "waiter",
    )

    def __init__(self, jobs: Sequence[NewJob], batches: Sequence[NewBatch], timer: CallTimer) -> None:
        self.jobs = jobs
        self.batches = batches
        self.timer = timer
        self.kind: CallKind = "enqueue"
        self.awaits_group = True
        """Whether a group commit has yet to deal with this request."""
        self.is_taken = False
        """Whether a thread has taken the request from the queue in order to write it."""
        self.is_withdrawn = False
        self.may_be_written = False
        """Whether the reply to an earlier attempt was lost."""
        self.blocked_until = FAR_PAST
        """The time at which the request stops waiting for a unique key."""
        self.done = False
        self._result: list[Enqueued] = []
        self.error: Exception | None = None
        self.waiter: Lock | None = None
        """The lock on which the caller sleeps until it is woken, or None if the caller is not asleep."""

    def wake(self) -> bool:
        """Wake the waiting caller. Returns False if the caller is not asleep."""
        waiter = self.waiter  # Only the caller clears it, because it may already be sleeping on a new lock.
        if waiter is not None:
            with suppress(RuntimeError):  # Two threads may wake the caller at once.
                waiter.release()
        return waiter is not None

    def succeed(self, result: list[Enqueued]) -> None:
        """Record that the jobs were written, and wake the caller."""
        self._result = result
        self.done = True
        self.awaits_group = False
        self.wake()

    def fail(self, error: Exception) -> None:
        """Wake the caller of this enqueue with an error: the write has failed, or its outcome is unknown."""
        if self.may_be_written and not isinstance(error, Unconfirmed | UniqueConflict):
            cause = error.__cause__ if isinstance(error, OutcomeUnknown) else error
            error = _unknown_outcome_error(self.jobs, self.batches)
            error.__cause__ = cause
        self.error = error
        self.done = True
        self.awaits_group = False
        self.wake()

    def block(self, until: int) -> None:
        """Hand the request back to its caller, who goes on waiting for its unique key."""
        self.blocked_until = until
        self.kind = "blocked enqueue"
        self.awaits_group = False
        self.wake()

    def unique_keys(self) -> frozenset[tuple[str, str]]:
        """Return the jobs' unique keys and idempotency keys, each with its task's name."""
        return frozenset(
            (job.task, key) for job in self.jobs for key in (job.options.unique, job.idempotency_key) if key
        )

    def result(self) -> list[Enqueued]:
        """Return one result per job, in order, or raise the recorded error."""
        if self.error is not None:
            raise self.error
        return self._result


class GroupCommit:
    """One attempt to write several requests. It waits only as long as the oldest of them may."""

    def __init__(self, store: Store, requests: Sequence[EnqueueRequest], lender: ConnectionLender) -> None:
        self._store = store
        self._requests = requests
        self._lender = lender
        self._began_at = steady()
        oldest = requests[0].timer
        for request in requests:
            lender.count_queued_time("enqueue", request.timer)
            if request.timer.began_at < oldest.began_at:
                oldest = request.timer
        self.timer = oldest.copy()

    def write(self, requests: Sequence[EnqueueRequest], key_wait_us: int) -> None:
        """Write the requests in one transaction. If one of them is invalid, write them one by one instead.

        Each request gets its result, unless its unique key is blocked. Call this inside `with self.timer`, and pass a
        StoreError to `fail`.
        """
        jobs: list[NewJob] = []
        batches: list[NewBatch] = []
        for request in requests:
            jobs += request.jobs
            batches += request.batches
        has_keys = any(job.options.unique or job.idempotency_key for job in jobs)
        may_block = has_keys and not self._store.has_single_writer and self._lender.allows_spares()
        self.timer.lock_wait_us = key_wait_us if may_block else None
        try:
            written = enqueue_with_retries(self._store, jobs, batches)
        except SelfDeadlock:
            raise
        except StoreError as error:
            if not (may_block and isinstance(error, Contended)):
                for request in requests:
                    request.may_be_written |= isinstance(error, OutcomeUnknown)
                raise
            self._separate_blocked(requests)
        except Exception as error:  # noqa: BLE001  It is raised to the caller whose request is at fault.
            self._separate_invalid(requests, error, key_wait_us)
        else:
            results = iter(written)
            for request in requests:
                request.succeed(list(islice(results, len(request.jobs))))

    def _separate_invalid(self, requests: Sequence[EnqueueRequest], error: Exception, key_wait_us: int) -> None:
        if len(requests) == 1:
            requests[0].fail(error)
            return
        for request in requests:
            self.write([request], max(KEY_PROBE_US, key_wait_us // len(requests)))

    def _separate_blocked(self, requests: Sequence[EnqueueRequest]) -> None:
        """Find the requests whose unique keys belong to an open transaction, and write the others."""
        by_keys: dict[frozenset[tuple[str, str]], list[EnqueueRequest]] = {}
        for request in requests:
            by_keys.setdefault(request.unique_keys(), []).append(request)
        if len(by_keys) == 1:
            for request in requests:
                request.block(self._deadline(request.timer, LOCK_TIMEOUT_US))
        else:
            for keys in sorted(by_keys, key=bool):  # Requests without a key go first.
                self.write(by_keys[keys], KEY_PROBE_US)

    def fail(self, error: StoreError) -> None:
        """Fail the unfinished requests. If the oldest has run out of time, spare those that have not."""
        limit_us = self._limit_us(error)
        now = steady()
        has_timed_out = now >= self._deadline(self.timer, limit_us)
        unfinished = [request for request in self._requests if request.awaits_group]
        for request in unfinished:
            if not has_timed_out or now >= self._deadline(request.timer, limit_us):
                request.fail(_copy_error(error) if len(unfinished) > 1 else error)

    def _limit_us(self, error: StoreError) -> int:
        """Return the usual limit of the wait that can end with this error."""
        if self._store.has_single_writer:
            return WRITE_LOCK_TIMEOUT_US
        return LOCK_TIMEOUT_US if isinstance(error, Contended) else REPLY_TIMEOUT_US

    def _deadline(self, timer: CallTimer, limit_us: int) -> int:
        return min(self._began_at + limit_us - timer.queued_us, timer.ends_at)


def enqueue_with_retries(store: Store, jobs: Sequence[NewJob], batches: Sequence[NewBatch]) -> list[Enqueued]:
    """Write the jobs. If the store's reply is lost, retry with the same ids."""
    began_at = steady()
    try:
        return store.enqueue(jobs, batches) if batches else store.enqueue(jobs)
    except Unconfirmed:
        raise
    except OutcomeUnknown as error:
        return _retry_after_lost_reply(store, jobs, batches, error, began_at)


def _retry_after_lost_reply(
    store: Store, jobs: Sequence[NewJob], batches: Sequence[NewBatch], unknown: OutcomeUnknown, began_at: int
) -> list[Enqueued]:
    """Retry an enqueue whose reply was lost. Raises OutcomeUnknown if no retry gives a definite result.

    An error from a retry does not prove that nothing was written, because the first attempt may have succeeded.
    """
    timer = current_timer()
    timer.lock_wait_us = None  # The first attempt may still hold its locks.
    for wait_us in RETRY_DELAYS_US:
        if timer.left_us() <= wait_us:
            break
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
            if not timer.left_us(began_at + RETRY_LIMIT_US - steady()):
                break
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
        "outcome. Enqueueing again creates another job unless it has an idempotency key or a unique key, so check "
        f"first with: relet jobs show {first}"
    )


def _copy_error(error: ReletError) -> ReletError:
    """Copy an error for another thread, because one exception object must not be raised twice."""
    copy = type(error)(*error.args)
    copy.__cause__ = error
    return copy
