"""Collect the enqueues of all threads, and let one of these threads, the leader, commit them together.

The other threads sleep until their jobs are written. If they competed for the connection instead, each would have to
acquire it only to find its jobs already written.

An enqueue that would hold up the others is written by its own caller: a very large one, or one whose unique key belongs
to an open transaction.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from functools import partial
from threading import Lock

from relet.errors import Contended, StoreError, UsageError
from relet.runtime.clock import FAR_FUTURE, FAR_PAST, MS, SECOND, pause
from relet.store.connections.group_commit import KEY_PROBE_US, EnqueueRequest, GroupCommit, enqueue_with_retries
from relet.store.connections.lender import CHECK_INTERVAL_US, MAX_CONNECTIONS, ConnectionLender
from relet.store.db.call_timer import UNIQUE_KEY_WAIT_US, CallKind, steady
from relet.store.db.db_connection import EnqueueGaveWay
from relet.store.port.store import Store

MAX_JOBS_PER_COMMIT = 2_000
"""The maximum number of jobs in one group commit. The jobs of one caller are never split."""

SECOND_LEADER_AFTER_US = 400 * MS
"""How long a commit may take, plus a millisecond for each job, before later enqueues go ahead on another connection."""

BLOCKED_ROUND_US = 500 * MS
"""Blocked enqueues take turns to wait for their unique keys on one connection. They divide this time among them."""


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
