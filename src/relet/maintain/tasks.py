"""The `MaintenanceTask` protocol, and the core maintenance tasks.

They requeue the jobs of dead workers, make scheduled jobs ready, repair stuck jobs, and delete old jobs and records.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, MutableMapping, Sequence
from functools import partial
from typing import NamedTuple, Protocol

import msgspec

from relet.maintain.pending_check import BUSY_US, SOON_US
from relet.rules.limits.limits import BY_MAX_BACKLOG
from relet.rules.retention import in_force, longest
from relet.runtime.clock import DAY, FAR_PAST, MS, SECOND, Clock, id_at
from relet.runtime.events import Emitter
from relet.store.port.page import FIRST_ID
from relet.store.port.pending_work import PendingWork
from relet.store.port.rows import QueueRow, SessionRow
from relet.store.port.store import Store
from relet.store.port.values import Reclaimed, VerifyResult

RECONNECT_US = 10 * SECOND
"""The time that a worker may need to renew its lease after an outage."""
MAX_RECLAIM_GAP_US = 12 * SECOND
"""A longer pause between two runs of `Reclaim` may have been an outage in which a lease of 30 seconds has expired."""

EXIT_CAUSE_WAIT_US = 50 * MS
"""The time to wait for a supervisor to report why a worker process exited, before requeuing that worker's jobs."""
BATCH = 500
MAX_TRANSACTION_US = 60 * SECOND
"""How long a transaction that writes a dead letter is assumed to take at most.

A scan for new dead letters looks back this far, to find the ones that were committed late.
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

    To avoid needless runs, set the optional attribute `runs_when` to the kind of work that the task handles (a
    `PendingWork` member). The task then runs only while the worker's poll (`PendingCheck`) finds such work. Its runs
    are at least `every_us` microseconds apart.
    """

    @property
    def name(self) -> str: ...
    @property
    def every_us(self) -> int: ...

    def run(self, store: Store) -> int | None:
        """Do this maintenance work once. Database errors propagate.

        Return the microseconds until the next run, or None for the usual interval.
        """
        ...


class NotifyWork(Protocol):
    """The callback that wakes the worker when background housekeeping has made jobs ready."""

    def __call__(self, *, again: bool) -> None:
        """Wake the worker so that it claims jobs.

        A worker normally continues reading each queue from where it left off. Pass `again=True` to make it read from
        the start, if jobs may have appeared before that position.
        """
        ...


class StoreContact(NamedTuple):
    """The period in which a worker has renewed its lease without a gap."""

    duration_us: int
    follows_outage: bool
    """True if the worker could not reach the store before, and False if the period began with the worker's start."""


class Reclaim(msgspec.Struct):
    """Requeue the jobs of workers whose lease has expired, and mark those workers as ended.

    During a database outage, the leases of healthy workers expire too, and their jobs should not be taken away. So a
    worker that could not renew its own lease requeues nothing until the others have had time to renew theirs.

    A new worker cannot know whether an outage has just ended. It waits in the same way, but only if an expired lease
    belongs to a worker whose jobs may still be running. So does a worker whose own lease is so long that it has missed
    no renewal, if this task has failed or was held up.
    """

    name = "reclaim"

    lease_us: int
    heartbeat_us: int
    contact: Callable[[], StoreContact | None]
    renew: Callable[[], None]
    notify_work: NotifyWork
    emit: Emitter
    clock: Clock
    is_sparing_jobs: bool = False
    """Whether the last run left jobs with an expired lease alone, because they may still be running."""
    _answered_at: int = FAR_PAST
    """When the store answered the previous run, or `FAR_PAST` if it did not."""
    _answering_since: int = FAR_PAST

    @property
    def every_us(self) -> int:
        return max(100 * MS, min(5 * SECOND, self.lease_us // 4))

    def run(self, store: Store) -> int | None:
        if (contact := self.contact()) is None:
            self.renew()
            return min(self.heartbeat_us, self.every_us)
        wait_us = max(self.heartbeat_us, self.lease_us // 3)
        spare_us = self._spare_us(store, wait_us, contact)
        self.is_sparing_jobs = spare_us > 0
        left_us = max(spare_us, wait_us - contact.duration_us if contact.follows_outage else 0)
        if left_us > 0:
            return min(left_us, self.every_us)
        report_reclaimed(store.reclaim_expired(), "its lease has lapsed", self.notify_work, self.emit)
        return None

    def _spare_us(self, store: Store, wait_us: int, contact: StoreContact) -> int:
        """Return how much longer to wait for overdue workers whose jobs may still be running."""
        answered_at, self._answered_at = self._answered_at, FAR_PAST
        their_lease_us = store.longest_lease_in_outage_grace()
        now = self._answered_at = self.clock.steady()
        if now - answered_at > MAX_RECLAIM_GAP_US:
            self._answering_since = now
        if not their_lease_us:
            return 0
        wait_us = max(wait_us, min(their_lease_us // 3, RECONNECT_US))
        return wait_us - min(contact.duration_us, now - self._answering_since)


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
    """The ids of workers that have a lock file but are not registered in this database. Their files are ignored."""
    _unexplained: set[bytes] = set()
    """The ids of the dead workers whose reason for exiting was still unknown at the last check."""

    def run(self, store: Store) -> int | None:
        causes = dict(self.causes)
        free = set(self.free()) - self._foreign_locks
        delay_us = self._reclaim_dead(store, free, causes) if free else None
        # Forget why the dead workers exited, because this worker or another one has now requeued their jobs.
        for session_id in causes:
            self.causes.pop(session_id, None)
        return delay_us

    def _reclaim_dead(self, store: Store, free: set[bytes], causes: Mapping[bytes, str]) -> int | None:
        """Requeue the jobs of dead workers on this host, and mark those workers as ended.

        A worker that died for an unknown reason is handled a little later. That gives its supervisor time to report the
        reason.
        """
        rows = store.insights.sessions()
        dead = self.dead(rows)
        unexplained = {row.id for row in dead} - causes.keys()
        deferred, self._unexplained = unexplained - self._unexplained, unexplained
        for row in dead:
            if row.id not in deferred:
                cause = f"its process {row.pid} is gone" + (f": {causes[row.id]}" if row.id in causes else "")
                ended = store.reclaim(row.id, cause)
                # If a dead worker's jobs could not be recovered, keep its lock file so that the next run tries again.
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
        """Set up the maintenance task that moves delayed jobs to the state `ready` when they are due.

        Pass `flows=True` if this worker runs flows. The worker then rereads its queues from the front whenever jobs
        become ready, instead of continuing where it left off. This is needed because a flow that resumes after a wait
        is put at the front of its queue.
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
                    # An error kept a due job from becoming ready. Retrying it at once would cause a busy loop.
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
    """Link newly enqueued jobs to the jobs that they depend on.

    An enqueue normally does this itself, but not when it runs inside the application's own transaction.
    """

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
    jobs for one transaction, or if an application's open transaction was in the way.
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

    The same pass ends deadlocks between flows and their child jobs, which concurrent enqueues can cause.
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
        children = (
            run_one("check for deadlocks", partial(store.cancel_deadlocked_children, self._job, BATCH)) or nothing
        )
        self._job, self._batch, self._slot = (page.last or FIRST_ID for page in (jobs, batch, slots))
        for job_id in (*jobs.repaired, *slots.repaired):
            self._emit("job.mended", job=job_id.hex())
        for batch_id in batch.repaired:
            self._emit("batch.mended", batch=batch_id.hex())
        for job_id in children.repaired:
            self._emit("job.deadlocked", job=job_id.hex())
        if jobs.repaired or batch.repaired or slots.repaired or children.repaired:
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
        # If some dead letters were skipped because of an error, scan the same period again next time.
        if not store.isolation.has_skipped_items:
            self._since = began - MAX_TRANSACTION_US
        return None


class EnforceMaxBacklog:
    """Close a queue when too many jobs wait in it, and reopen it when the backlog has shrunk.

    This stops runaway growth, such as a job that enqueues itself twice. A queue that an operator has closed is never
    reopened here. A queue that an operator reopens is closed again if it is still full.
    """

    name = "backlog"
    every_us = 5 * SECOND
    BY = BY_MAX_BACKLOG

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


# ── Deleting old jobs and access records ──────────────────────────────────────────────────────────────────────────────
IDEMPOTENCY_KEEP_US = 7 * DAY
"""The time for which the idempotency keys of requests are kept."""
MAX_PASS_BATCHES = 1_000
"""After this many batches, a long deletion starts over, so that partitions are still created and dropped."""


class Prune(msgspec.Struct):
    """Delete finished jobs, dead letters and other history once their retention period has passed."""

    name = "prune"
    every_us = 60 * SECOND
    runs_when = PendingWork.ENDS

    keep_finished_us: int
    keep_dead_us: int
    _position: bytes | None = None
    """Where the next batch continues, or None to start from the oldest job."""
    _batches: int = 0

    def run(self, store: Store) -> int | None:
        recorded = store.recorded_retention()
        current = in_force(recorded, store.now())
        if lapsed := {row.session_id for row in recorded} - {row.session_id for row in current}:
            store.isolation.run_one("lapsed retention", partial(store.forget_retention, sorted(lapsed)))
        asked = longest(current)
        finished_us = max(self.keep_finished_us, asked.finished_us)
        pruned = store.prune(finished_us, max(self.keep_dead_us, asked.dead_us), BATCH, self._position)
        goes_on = pruned.has_more and self._batches < MAX_PASS_BATCHES and not store.isolation.has_skipped_items
        self._position = pruned.position if goes_on else None
        self._batches = self._batches + 1 if goes_on else 0
        return BATCH_PAUSE_US if pruned.has_more else None


class PruneAccessRecords(msgspec.Struct):
    """Delete old audit entries, login sessions and idempotency keys."""

    name = "prune access records"
    every_us = 600 * SECOND

    keep_us: int

    def run(self, store: Store) -> int | None:
        before = id_at(store.now() - store.longest_retention(self.keep_us).audit_us)
        return BATCH_PAUSE_US if store.prune_access(before, IDEMPOTENCY_KEEP_US, BATCH) >= BATCH else None
