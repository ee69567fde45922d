"""The `MaintenanceTask` protocol, and the core maintenance tasks.

They requeue the jobs of dead workers, make scheduled jobs ready, repair stuck jobs, and delete old data.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, MutableMapping, Sequence
from functools import partial
from typing import Protocol

import msgspec

from relet.maintain.pending_check import BUSY_US, SOON_US
from relet.runtime.clock import DAY, FAR_PAST, MS, SECOND, id_at
from relet.runtime.events import Emitter
from relet.store.port.page import FIRST_ID
from relet.store.port.pending_work import PendingWork
from relet.store.port.rows import QueueRow, SessionRow
from relet.store.port.store import Store
from relet.store.port.values import Reclaimed, VerifyResult

EXIT_CAUSE_WAIT_US = 50 * MS
"""The time to wait for a supervisor to report why a worker process exited, before requeuing that worker's jobs."""
BATCH = 500
IDEMPOTENCY_KEEP_US = 7 * DAY
"""The time for which the idempotency keys of requests are kept."""
MAX_TRANSACTION_US = 60 * SECOND
"""How long a transaction that writes a dead letter is assumed to take at most.

A task that scans for new dead letters looks back this far, to find the ones that were committed late.
"""
BATCH_PAUSE_US = 20 * MS
"""The pause between two large transactions, which lets other writers proceed."""
MAX_BATCHES = 20
"""The maximum number of batches that a maintenance task processes in one run, so that it does not delay the other
tasks.

Remaining work is done after a pause.
"""


class MaintenanceTask(Protocol):
    """Periodic housekeeping that any worker may do for the whole system.

    A maintenance task must be safe to run twice, and in two workers at once.

    It may have a `runs_when` attribute that names a kind of `PendingWork`. It then runs only while `PendingCheck` finds
    that kind of work, and at most once per `every_us`.
    """

    @property
    def name(self) -> str: ...
    @property
    def every_us(self) -> int: ...

    def run(self, store: Store) -> int | None:
        """Run the task once. Return the delay until the next run, or None for `every_us`. Store errors propagate."""
        ...


class NotifyWork(Protocol):
    """The callback through which a maintenance task notifies the worker that jobs are ready."""

    def __call__(self, *, again: bool) -> None:
        """Wake the worker so that it claims jobs.

        A worker normally continues scanning each queue where it last stopped. Pass `again=True` if the new jobs may be
        ahead of that point, so that it scans from the start.
        """
        ...


class Reclaim(msgspec.Struct):
    """Requeue the jobs of workers whose lease has expired, and mark those workers as ended.

    If this worker recently failed to renew its own lease, the store may have been down for all workers. So it first
    renews its lease. It then waits one heartbeat interval, to give the other workers time to renew theirs.
    """

    name = "reclaim"

    lease_us: int
    heartbeat_us: int
    is_lease_fresh: Callable[[], bool]
    renew: Callable[[], None]
    notify_work: NotifyWork
    emit: Emitter
    _grace_pending: bool = False

    @property
    def every_us(self) -> int:
        return max(100 * MS, min(5 * SECOND, self.lease_us // 4))

    def run(self, store: Store) -> int | None:
        if not self.is_lease_fresh():
            self.renew()
            self._grace_pending = True
            return min(self.heartbeat_us, self.every_us)
        if self._grace_pending:
            self._grace_pending = False
            return self.heartbeat_us
        report_reclaimed(store.reclaim_expired(), "its lease has lapsed", self.notify_work, self.emit)
        return None


class ReclaimLocal(msgspec.Struct):
    """Requeue the jobs of dead worker processes on this host, and mark those workers as ended.

    Each worker keeps a file locked while it runs. An unlocked file reveals a death long before the worker's lease
    expires.
    """

    name = "reclaim local workers"
    every_us = SECOND

    free: Callable[[], list[bytes]]
    dead: Callable[[Sequence[SessionRow]], list[SessionRow]]
    forget: Callable[[bytes], None]
    causes: MutableMapping[bytes, str]
    """Why each dead worker process exited, by session id, as reported by its supervisor.

    These reasons are used only in messages. They never count as proof that a process is dead.
    """
    notify_work: NotifyWork
    emit: Emitter
    _foreign_locks: set[bytes] = set()
    """The session ids of unlocked files that are ignored, because this store has no worker with that id."""
    _unexplained: set[bytes] = set()
    """The session ids of the dead workers whose supervisor had not yet reported a cause at the last check."""

    def run(self, store: Store) -> int | None:
        causes = dict(self.causes)
        free = set(self.free()) - self._foreign_locks
        delay_us = self._reclaim_dead(store, free, causes) if free else None
        for session_id in causes:  # Discard all reported exit reasons, even for sessions that another worker ended.
            self.causes.pop(session_id, None)
        return delay_us

    def _reclaim_dead(self, store: Store, free: set[bytes], causes: Mapping[bytes, str]) -> int | None:
        """Requeue the jobs of dead workers on this host, and mark those workers as ended.

        If it is not yet known why a worker exited, handling it is postponed briefly, because its supervisor may be
        about to report the cause.
        """
        rows = store.insights.sessions()
        dead = self.dead(rows)
        unexplained = {row.id for row in dead} - causes.keys()
        deferred, self._unexplained = unexplained - self._unexplained, unexplained
        for row in dead:
            if row.id not in deferred:
                cause = f"its process {row.pid} is gone" + (f": {causes[row.id]}" if row.id in causes else "")
                ended = store.reclaim(row.id, cause)
                # If reclaiming the session failed, keep its lock file so that the next run tries again.
                if ended is not None or not store.isolation.has_skipped_items:
                    self.forget(row.id)
                report_reclaimed([ended] if ended is not None else [], cause, self.notify_work, self.emit)
        self._foreign_locks |= free - {row.id for row in rows}
        return EXIT_CAUSE_WAIT_US if deferred else None


class Promote:
    """Make scheduled jobs ready when they are due, and resume queues whose timed pause has ended.

    If the next job is due soon, this task runs again at exactly that time. While nothing is due, it writes to the store
    only once per `poll_us`.
    """

    name = "promote"
    runs_when = PendingWork.DUE

    def __init__(self, poll_us: int, notify_work: NotifyWork, *, flows: bool = False) -> None:
        """Set up the task that makes due jobs ready.

        `flows` is True if this worker runs flows. A resuming flow goes to the front of its queue, so such a worker has
        to scan its queues from the start when jobs become ready.
        """
        self._flows = flows
        self.every_us = min(poll_us, BUSY_US)
        self._poll_us = poll_us
        self._notify_work = notify_work
        self._promoted_at = FAR_PAST

    def run(self, store: Store) -> int | None:
        now = store.now()
        due = store.next_due()
        if (due is None or due > now) and 0 <= now - self._promoted_at < self._poll_us:
            return self._delay_until(due, now)
        self._promoted_at = now
        for _ in range(MAX_BATCHES):
            promoted = sum(count for _, count in store.promote(BATCH))
            if promoted:
                self._notify_work(again=self._flows)
            if promoted < BATCH:
                due = store.next_due()
                now = store.now()
                if store.isolation.has_skipped_items and due is not None and due <= now:
                    # A job that could not be made ready is still due, so wait to avoid a busy loop.
                    return self.every_us
                return self._delay_until(due, now)
        return MS

    def _delay_until(self, due: int | None, now: int) -> int | None:
        return None if due is None or due - now > SOON_US else max(MS, min(self.every_us, due - now))


class HonourCancels:
    """Cancel the jobs that were rescheduled while a request to cancel them was pending.

    For example, a running job may fail and be scheduled for a retry just as it is being cancelled. Without this task,
    it would not be cancelled until the retry is due.
    """

    name = "honour cancels"
    every_us = SECOND
    runs_when = PendingWork.CANCELS

    def run(self, store: Store) -> int | None:
        return MS if store.honour_cancels(BATCH) == BATCH else None


class ResolveDependencies:
    """Link jobs to the jobs that they depend on, if they were enqueued inside the application's own transaction."""

    name = "resolve dependencies"
    every_us = SECOND
    runs_when = PendingWork.UNRESOLVED

    def run(self, store: Store) -> int | None:
        for _ in range(MAX_BATCHES):
            if store.resolve_dependencies(BATCH) < BATCH:
                return None
        return MS


class ProcessFanOut:
    """Tell dependent jobs that their parent job has finished.

    The transaction that finishes the parent normally does this. This task takes over if there are too many dependent
    jobs for one transaction.
    """

    name = "notify children"
    every_us = SECOND
    runs_when = PendingWork.FAN_OUT

    def run(self, store: Store) -> int | None:
        return BATCH_PAUSE_US if store.continue_fan_out() else None


class RepairWaiting:
    """Find and repair stuck jobs, batches and concurrency limits, one page at a time.

    A waiting job is stuck if nothing blocks it any more: neither an unfinished job nor a full limit. A concurrency
    limit is stuck if it still counts a job that no longer exists. A repair should never be needed, so each one is
    reported as an error.
    """

    name = "repair waiting jobs"
    every_us = 60 * SECOND
    runs_when = PendingWork.WAITING

    def __init__(self, notify_work: NotifyWork, emit: Emitter) -> None:
        self._notify_work = notify_work
        self._emit = emit
        self._job = self._batch = self._slot = FIRST_ID

    def run(self, store: Store) -> int | None:
        run_one = store.isolation.run_one
        nothing = VerifyResult((), None)
        jobs = run_one("check of waiting jobs", partial(store.verify_waiting, self._job, BATCH)) or nothing
        batch = run_one("check of batches", partial(store.verify_batch, self._batch)) or nothing
        slots = run_one("check of slots", partial(store.verify_slots, self._slot, BATCH)) or nothing
        self._job, self._batch, self._slot = (page.last or FIRST_ID for page in (jobs, batch, slots))
        for job_id in (*jobs.repaired, *slots.repaired):
            self._emit("job.mended", job=job_id.hex())
        for batch_id in batch.repaired:
            self._emit("batch.mended", batch=batch_id.hex())
        if jobs.repaired or batch.repaired or slots.repaired:
            self._notify_work(again=False)
        return None if jobs.last is None and slots.last is None else SECOND


class AdvanceOrderKeys(msgspec.Struct):
    """Start the next job of a sequence if the previous job finished without unblocking it.

    Jobs that share an order key run one after another, and finishing one normally unblocks the next. That does not
    happen if the job was finished by an older version of Relet, or in the application's own transaction.
    """

    name = "sweep order keys"
    every_us = 5 * SECOND
    runs_when = PendingWork.ORDER_KEYS

    _after: str = ""

    def run(self, store: Store) -> int | None:
        self._after = store.sweep_lines(self._after, BATCH) or ""
        return SECOND if self._after else None


class ResolveMuted(msgspec.Struct):
    """Mark dead letters as resolved if an operator has chosen to ignore (mute) that error for their task.

    The first run checks all dead letters, and later runs only the new ones.
    """

    name = "resolve muted dead letters"
    every_us = 2 * SECOND
    runs_when = PendingWork.MUTED

    _since: int = 0

    def run(self, store: Store) -> int | None:
        began = store.now()
        store.resolve_muted(self._since)
        if not store.isolation.has_skipped_items:  # After an error, the next run rescans the same dead letters.
            self._since = began - MAX_TRANSACTION_US
        return None


class Prune(msgspec.Struct):
    """Delete finished jobs and dead letters that are older than their retention period."""

    name = "prune"
    every_us = 60 * SECOND
    runs_when = PendingWork.ENDS

    keep_finished_us: int
    keep_dead_us: int

    def run(self, store: Store) -> int | None:
        for _ in range(MAX_BATCHES):
            if store.prune(self.keep_finished_us, self.keep_dead_us, BATCH) < BATCH:
                return None
        return SECOND


class PruneAccessRecords(msgspec.Struct):
    """Delete old audit entries, login sessions and idempotency keys."""

    name = "prune access records"
    every_us = 600 * SECOND

    keep_us: int

    def run(self, store: Store) -> int | None:
        before = id_at(store.now() - self.keep_us)
        return SECOND if store.prune_access(before, IDEMPOTENCY_KEEP_US, BATCH) >= BATCH else None


class EnforceMaxBacklog:
    """Close a queue when too many jobs wait in it, and reopen it when the backlog has shrunk.

    This stops runaway growth, such as a job that enqueues itself twice. A queue that an operator has closed is never
    reopened here. A queue that an operator reopens is closed again if it is still full.
    """

    name = "backlog"
    every_us = 5 * SECOND
    BY = "max_backlog"

    def __init__(self, max_backlog: int, emit: Emitter) -> None:
        self._max_backlog = max_backlog
        self._reopen_below = max_backlog * 9 // 10
        self._emit = emit

    def run(self, store: Store) -> int | None:
        for queue in self._count_jobs(store):
            store.isolation.run_one(f"queue {queue.name}", partial(self._close_or_reopen, store, queue))
        return None

    def _count_jobs(self, store: Store) -> list[QueueRow]:
        """Return all queues with exact job counts.

        The store stops counting at a given cap, so the query is repeated with higher caps until no count reaches the
        cap.
        """
        cap = 2 * self._max_backlog
        while True:
            queues = store.insights.queues(cap)
            if max(sum(queue.waiting for queue in queues), sum(queue.scheduled for queue in queues)) < cap:
                return queues
            cap *= 8

    def _close_or_reopen(self, store: Store, queue: QueueRow) -> None:
        waiting = queue.ready + queue.scheduled + queue.waiting
        if waiting >= self._max_backlog and queue.closed_at is None:
            reason = (
                f"{self._max_backlog:,} jobs are waiting; the queue reopens automatically below {self._reopen_below:,}"
            )
            if store.close_open_queue(queue.name, self.BY, reason):
                self._emit("queue.full", queue=queue.name, most=self._max_backlog)
        elif waiting < self._reopen_below and queue.closed_by == self.BY and store.reopen_queue(queue.name, self.BY):
            self._emit("queue.open", queue=queue.name, waiting=waiting)


def report_reclaimed(ended: Sequence[Reclaimed], cause: str, notify_work: NotifyWork, emit: Emitter) -> None:
    """Emit an event for each dead worker whose jobs were recovered, and wake this worker if any jobs were requeued."""
    for session in ended:
        emit(
            "session.reclaimed",
            worker=session.worker or "(name unknown)",
            cause=cause,
            returned=session.returned,
            dead=session.dead,
            cancelled=session.cancelled,
            session=session.session_id.hex(),
        )
    if any(session.returned for session in ended):
        notify_work(again=True)
