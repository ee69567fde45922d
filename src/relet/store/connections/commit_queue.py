"""Collect the enqueues of all threads, and let one of these threads, the leader, commit them together.

This group commit is one transaction, and gives each caller its own result. The other threads sleep until their jobs are
written. If they competed for the connection instead, each would have to acquire it only to find its jobs already
written.

An enqueue that would hold up the others is written by its own caller: a very large one, or one whose unique key belongs
to an open transaction.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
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
    UsageError,
)
from relet.job.job import NewBatch, NewJob
from relet.runtime.clock import FAR_FUTURE, FAR_PAST, MS, SECOND, pause
from relet.store.connections.connectivity import RECONNECT_WINDOW_US
from relet.store.connections.lender import CHECK_INTERVAL_US, MAX_CONNECTIONS, ConnectionLender
from relet.store.db.call_timer import (
    LOCK_TIMEOUT_US,
    REPLY_TIMEOUT_US,
    UNIQUE_KEY_WAIT_US,
    WRITE_LOCK_TIMEOUT_US,
    CallKind,
    CallTimer,
    current_timer,
    steady,
)
from relet.store.db.db_connection import EnqueueGaveWay, SelfDeadlock
from relet.store.port.store import Store
from relet.store.port.values import Enqueued

MAX_JOBS_PER_COMMIT = 2_000
"""The maximum number of jobs in one group commit. The jobs of one caller are never split."""

SECOND_LEADER_AFTER_US = 400 * MS
"""How long a commit may take, plus a millisecond for each job, before later enqueues go ahead on another connection."""

BLOCKED_ROUND_US = 500 * MS
"""Blocked enqueues take turns to wait for their unique keys on one connection. They divide this time among them."""

KEY_PROBE_US = 2 * MS
"""The wait for a lock that only serves to find out whether a unique key is free."""


# ── The queue ──


class Withdrawn(Exception):
    """An enqueue was cancelled while it waited for its commit, so its jobs were not written."""


class CommitQueue:
    """The enqueue requests that wait to be written. Thread-safe.

    A request belongs to the thread that has removed it from `requests`. Leadership is only an optimization, so it does
    no harm if two threads take it at once.
    """

    def __init__(self, lender: ConnectionLender) -> None:
        self.requests: deque[EnqueueRequest] = deque()
        self._lender = lender
        self._leaders: dict[EnqueueRequest, int] = {}
        """The own request of each leader, and the time from which that leader counts as stuck."""
        self._asleep: deque[EnqueueRequest] = deque()
        self._blocked: set[EnqueueRequest] = set()
        self._probe_keys_until = FAR_PAST
        """While an open transaction is known to hold unique keys, a group commit does not wait for any key."""
        self._give_way = False
        """Tells the leader to stop waiting for SQLite's write lock, because one of its followers holds that lock."""

    def submit(self, request: EnqueueRequest) -> EnqueueRequest:
        """Accept a request without blocking. The caller must then call `process` until it is done, or withdraw it."""
        if len(request.jobs) > MAX_JOBS_PER_COMMIT and self._lender.allows_spares():
            request.kind = "write"
        else:
            self.requests.append(request)
        return request

    def withdraw(self, request: EnqueueRequest) -> bool:
        """Cancel a request, and return whether it was still queued. A write that has begun may still succeed."""
        request.is_withdrawn = True
        self._blocked.discard(request)
        return self._fail_if_queued(request, Withdrawn())

    def _fail_if_queued(self, request: EnqueueRequest, error: Exception) -> bool:
        try:
            self.requests.remove(request)
        except ValueError:
            return False
        request.fail(error)
        return True

    def process(self, request: EnqueueRequest, kind: CallKind) -> None:
        """Block until the request is done, or has tried in vain to take a unique key.

        `kind` is the request's kind at the time when this thread was chosen for it.
        """
        try:
            while kind == "enqueue" and request.awaits_group:
                try:
                    if self._may_lead(request):
                        self._lead(request)
                    else:
                        self._lender.wait("enqueue", request.timer, partial(self._sleep, request))
                except (StoreError, UsageError) as error:
                    self._fail_or_wait(request, error)
            if kind != "enqueue" and not request.done:
                self._write_alone(request)
        except BaseException:
            self.withdraw(request)  # Otherwise its jobs could be written after this error.
            raise
        finally:
            if request.kind == "blocked enqueue":
                self._blocked.add(request)
                if request.done or request.is_withdrawn:
                    self._blocked.discard(request)
            self._wake_next_leader()

    def _fail_or_wait(self, request: EnqueueRequest, error: Exception) -> None:
        """Fail the request. If another thread is writing it, wait for that thread, which alone knows the outcome."""
        while request.awaits_group and not self._fail_if_queued(request, error):
            if isinstance(error, UsageError):
                self._give_way = True
                pause(MS)
            else:
                self._sleep(request, CHECK_INTERVAL_US / SECOND)

    def _may_lead(self, request: EnqueueRequest) -> bool:
        return not request.is_taken and (not self._leaders or self._needs_leader())

    def _needs_leader(self) -> bool:
        stuck_at = list(self._leaders.values())
        return not stuck_at or (len(stuck_at) < MAX_CONNECTIONS["enqueue"] and max(stuck_at) < steady())

    def _sleep(self, request: EnqueueRequest, seconds: float) -> bool:
        """Sleep until the request has a result or its thread may lead. Return False if `seconds` pass first."""
        waiter = Lock()
        waiter.acquire()
        request.waiter = waiter
        self._asleep.append(request)
        # Check again before sleeping. If the leader has just finished, nothing would wake this thread.
        try:
            return not request.awaits_group or self._may_lead(request) or waiter.acquire(timeout=seconds)
        finally:
            request.waiter = None

    def _wake_next_leader(self) -> None:
        if not (self._asleep and self._needs_leader()):
            return
        with suppress(IndexError):  # Another thread may have just emptied the deque.
            while self._asleep:
                request = self._asleep.popleft()
                if not request.is_taken and request.wake():
                    return

    def _lead(self, own: EnqueueRequest) -> None:
        """Commit the oldest requests, in groups, until this thread's own request has left the queue."""
        try:
            self._leaders[own] = FAR_FUTURE
            with self._lender.lend("enqueue", own.timer) as store:
                while own.awaits_group and not own.is_taken:
                    self._commit_next_group(store, own)
        finally:
            self._leaders.pop(own, None)

    def _commit_next_group(self, store: Store, own: EnqueueRequest) -> None:
        """Commit the oldest requests. Unfinished ones go back into the queue, because writing them again is safe."""
        group, job_count = self._take_next_group()
        if not group:
            return
        try:
            if store.has_single_writer:
                self._give_way = False
                store.set_give_way_check(lambda: self._give_way)
            else:
                self._leaders[own] = steady() + SECOND_LEADER_AFTER_US + MS * job_count
            key_wait_us = KEY_PROBE_US if steady() < self._probe_keys_until else UNIQUE_KEY_WAIT_US
            commit = GroupCommit(store, group, self._lender)
            try:
                with commit.timer:
                    commit.write(group, key_wait_us)
            except StoreError as error:
                self._lender.record_stall("enqueue")
                commit.fail(error)
        except EnqueueGaveWay:
            self._lender.record_stall("enqueue")
        finally:
            store.set_give_way_check(None)
            for request in reversed(group):
                if request.awaits_group:
                    self._requeue(request)
        if self._give_way:
            pause(2 * MS)  # Let the follower remove its request.

    def _requeue(self, request: EnqueueRequest) -> None:
        request.is_taken = False
        self.requests.appendleft(request)
        if request.is_withdrawn:
            self.withdraw(request)
        request.wake()

    def _take_next_group(self) -> tuple[list[EnqueueRequest], int]:
        """Remove the oldest requests, as many as fit into one commit. Return them and the number of their jobs."""
        group: list[EnqueueRequest] = []
        count = 0
        while self.requests:
            try:
                request = self.requests.popleft()
            except IndexError:  # Another thread has removed the last request since the `while` check.
                break
            if group and count + len(request.jobs) > MAX_JOBS_PER_COMMIT:
                self.requests.appendleft(request)
                break
            request.is_taken = True
            group.append(request)
            count += len(request.jobs)
        return group, count

    def _write_alone(self, request: EnqueueRequest) -> None:
        """Try once to write a request that is not part of a group."""
        try:
            with self._lender.lend(request.kind, request.timer) as store, request.timer:
                if request.is_withdrawn:
                    raise Withdrawn
                if request.kind == "blocked enqueue":
                    share_us = BLOCKED_ROUND_US // max(1, len(self._blocked))
                    request.timer.lock_wait_us = max(KEY_PROBE_US, min(share_us, request.blocked_until - steady()))
                request.succeed(enqueue_with_retries(store, request.jobs, request.batches))
        except Contended as error:
            if steady() - request.timer.began_at > BLOCKED_ROUND_US:
                self._probe_keys_until = steady() + 2 * BLOCKED_ROUND_US
            if steady() >= request.blocked_until:
                request.fail(error)
            else:
                pause(KEY_PROBE_US)
        except Exception as error:  # noqa: BLE001  The request passes it to the caller.
            request.fail(error)


# ── Group commit ──


RETRY_DELAYS_US = (20_000, 200_000, 1_000_000, 3_000_000)
"""The delays before each retry of an enqueue whose reply from the database was lost.

These retries reuse the job ids, so they cannot create duplicates. A retry by the application could, because each new
call creates new ids.
"""

RETRY_LIMIT_US = REPLY_TIMEOUT_US + RECONNECT_WINDOW_US
"""How long after the start of an enqueue further retries may begin."""


class EnqueueRequest:
    """One caller's enqueue, which waits to be committed together with others and then holds the result or error."""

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
    """Build the error for an enqueue that may have been committed, which warns that a retry could create duplicates."""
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
