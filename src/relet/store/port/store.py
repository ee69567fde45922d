"""The `Store` protocol, which every storage engine implements.

Every implementation follows these rules:

- Most methods are one transaction, so either all of the call happens or none of it. An error specifies which, except
  for `OutcomeUnknown`, after which the caller repeats the call.
- Some methods use several transactions, for example maintenance methods such as `reclaim_expired` and `prune`, and
  methods that store several declarations. If such a call fails, its earlier transactions stay committed.
- Every write for a claimed job names the job, the worker's session and the claim number (`epoch`), which increases each
  time the job is claimed. The write is refused unless the table `running` has a row with all three.
- The store's own clock decides leases and due times. Callers pass durations.
- Settling a run (writing its outcome) a second time returns the same reply as the first time. Repeating an enqueue with
  the same id does not create a second job.
- A `Store` is one connection. It may be passed between threads, but serves one call at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

from relet.job.job import Claim, ClaimKey, NewBatch, NewJob
from relet.job.settlement import Settle, SettleAnswer
from relet.job.state import State
from relet.store.port.access import AccessPort
from relet.store.port.adapters import AdapterPort
from relet.store.port.admin import AdminPort
from relet.store.port.alerts import AlertPort
from relet.store.port.chunks import ChunkPort
from relet.store.port.encryption import EncryptionPort
from relet.store.port.fingerprints import FingerprintPort
from relet.store.port.flows import FlowPort
from relet.store.port.inbox import InboxPort
from relet.store.port.insights import Insights
from relet.store.port.isolation import Isolation
from relet.store.port.leadership import LeadershipPort
from relet.store.port.limits import LimitPort
from relet.store.port.maintenance import MaintenancePort
from relet.store.port.metrics import MetricsPort
from relet.store.port.notifier import Notifier
from relet.store.port.order import OrderPort
from relet.store.port.outbox import OutboxPort
from relet.store.port.page import ANY_TIME, Window
from relet.store.port.run_locks import RunLocksPort, RunMark
from relet.store.port.schedules import SchedulePort
from relet.store.port.values import (
    ClaimRequest,
    Enqueued,
    JobUpdates,
    Lane,
    ReadyPosition,
    Reclaimed,
    SessionInfo,
    SessionStats,
    SessionStatus,
    TurnResult,
    VerifyResult,
    WhileWaiting,
)
from relet.store.port.webhooks import WebhookPort


class EffectsTransaction(Protocol):
    """A transaction in the store's database in which a running task writes its own data.

    It ends when `settle` writes the outcome of the run. The task's writes through `connection` and that outcome are
    committed together or not at all, so they take effect exactly once.
    """

    @property
    def connection(self) -> Any:
        """The driver's connection (psycopg, apsw or sqlite3), inside the transaction. Do not commit or close it."""
        ...

    @property
    def store(self) -> Store:
        """A `Store` whose methods run inside this transaction while the transaction is open."""
        ...

    def take_over(self, thread: int) -> None:
        """Record which thread will commit or roll back this transaction.

        The store can then detect a deadlock in which that thread would wait for its own transaction to end.
        """
        ...

    def settle(self, settle: Settle, updates: JobUpdates) -> SettleAnswer:
        """Write the outcome of the run together with the job's logs, progress and usage, and commit.

        Any result other than ACCEPTED means that the transaction was rolled back. Updates that were already written are
        skipped. Raises UsageError if one of the task's statements has failed and aborted the transaction.
        """
        ...

    def commit(self) -> None:
        """Commit the transaction without marking the job as finished.

        A flow does this after one of its steps, once the step's result has been written through `self.store`.
        """
        ...

    def roll_back(self) -> None:
        """Roll the transaction back. Calling this again is harmless."""
        ...

    def is_connection_loss(self, error: BaseException) -> bool:
        """Return whether this error was caused by losing the connection to the store, and so is not the
        task's fault.
        """
        ...


class StoreTransaction(Protocol):
    """A transaction in the store's database, in which the application can also write to its own tables."""

    @property
    def connection(self) -> Any:
        """The driver's connection (psycopg, apsw or sqlite3), inside the transaction. Do not commit or close it."""
        ...

    @property
    def store(self) -> Store:
        """A store whose calls are part of this transaction until it ends."""
        ...

    def take_over(self, thread: int) -> None:
        """Record which thread will commit or roll back this transaction.

        The store can then detect a deadlock in which that thread would wait for its own transaction to end.
        """
        ...

    def commit(self) -> None:
        """Commit the transaction. Raises UsageError if a statement has failed and aborted it."""
        ...

    def roll_back(self) -> None:
        """Roll the transaction back. Calling this again is harmless."""
        ...


KnownClaims = Sequence[ClaimKey] | None
"""The jobs for which a worker asks the store, "Do I still own these?" None asks for all jobs that the worker owns.

Each entry is (job id, number of times that the job has been claimed).
"""


class Store(
    FlowPort,
    EncryptionPort,
    OrderPort,
    LimitPort,
    ChunkPort,
    SchedulePort,
    LeadershipPort,
    WebhookPort,
    InboxPort,
    OutboxPort,
    RunLocksPort,
    FingerprintPort,
    AdapterPort,
    AlertPort,
    AccessPort,
    AdminPort,
    MetricsPort,
    MaintenancePort,
    Protocol,
):
    """One connection to the database that holds the jobs."""

    url: str
    """The store's URL, with secrets removed."""
    has_single_writer: bool
    """True if an open write transaction blocks all other writers, as on SQLite."""
    isolation: Isolation
    """The error policy for background work such as deleting old jobs.

    It decides whether a damaged row is skipped or its error is raised. The default is to raise.
    """

    def raise_if_caller_holds_lock(self) -> None:
        """Raise UsageError if the calling code has its own open transaction that this store would have to wait for."""
        ...

    def set_give_way_check(self, should_give_way: Callable[[], bool] | None) -> None:
        """Set a callback that can abort an enqueue that is waiting for a database lock, in order to break a deadlock.

        The enqueue calls `should_give_way()` repeatedly while it waits. If the callback returns True, the enqueue
        raises `EnqueueGaveWay`. Pass None to remove the callback.
        """
        ...

    def interrupt(self) -> None:
        """Ask the database server to cancel the statement that another thread is running on this connection.

        That thread gets `Contended`, and its transaction is rolled back. This method does not wait for the server, and
        does nothing on engines without a server.
        """
        ...

    def delays(self) -> list[tuple[int, int]]:
        """Return the periods since the last call in which this connection waited over a second for the database's write
        lock.

        Each period is (start, end) on the host's monotonic clock. The list is empty on engines where one writer does
        not block all others.
        """
        ...

    def close(self) -> None:
        """Close the connection. Calling this again is harmless."""
        ...

    def now(self) -> int:
        """Return the store's wall-clock time, in microseconds."""
        ...

    # ── producing ─────────────────────────────────────────────────────────────────────────────────────────────────
    def enqueue(self, jobs: Sequence[NewJob], batches: Sequence[NewBatch] = ()) -> list[Enqueued]:
        """Write all of the jobs or none of them, together with the batches that they belong to.

        Raises UniqueConflict if a unique key is taken and `on_conflict` is "raise", Refused if a queue is closed,
        NotFound if a parent job does not exist, and UsageError if the jobs' dependencies form a cycle.
        """
        ...

    # ── worker sessions ───────────────────────────────────────────────────────────────────────────────────────────
    def open_session(self, info: SessionInfo, lease_us: int) -> int:
        """Register a worker process and give it a lease. Returns the store's current time.

        The registration is called the worker's session.
        """
        ...

    def turn(
        self,
        session_id: bytes,
        settles: Sequence[Settle],
        updates: JobUpdates,
        request: ClaimRequest | None,
        meanwhile: WhileWaiting = None,
    ) -> TurnResult:
        """Save the outcomes of a worker's finished jobs and claim new jobs for it, normally in one transaction.

        - `settles`: the outcomes. An outcome is also counted in the statistics if its field `ran` is set.
        - `updates`: the progress reports and logs of running jobs.
        - `meanwhile`: a callback that runs just before this method waits for the server or the disk.

        With hundreds of outcomes, saving and claiming may be two transactions. If this method raises OutcomeUnknown,
        either or both of them may have committed.
        """
        ...

    def claims(self, session_id: bytes, job_ids: Sequence[bytes]) -> tuple[Claim, ...]:
        """Return the details of jobs that this worker has already claimed.

        A worker needs this if the reply to its claim request was lost. It gets the job ids from `SessionStatus.held`,
        and then runs the jobs or gives them back. The result is the same as the lost reply, except that each job's
        queue position (`seq`) and ready time (`ready_at`) are 0.
        """
        ...

    def notifier(self) -> Notifier | None:
        """Return the notifier that signals when jobs may have become ready, because they were enqueued, due or
        reclaimed.

        Returns None if the worker must rely on polling alone. The notifier belongs to this connection and is closed
        with it.
        """
        ...

    def set_session_tasks(self, session_id: bytes, tasks: Sequence[str], queues: Sequence[str]) -> None:
        """Replace the tasks and the queues that a registered worker serves. It keeps the jobs that it has claimed."""
        ...

    def set_session_waiting(self, session_id: bytes, waits: bool) -> None:
        """Record whether a worker that listens on one connection and claims on another is waiting for new jobs."""
        ...

    def hand_over(self, session_id: bytes, lanes: Sequence[Lane]) -> None:
        """Stop waking a worker that cannot take jobs for now, and wake others for the first jobs of these lanes.

        The worker is woken again once one of its claims has found nothing.
        """
        ...

    def set_session_gathering(self, session_id: bytes, sizes: Mapping[str, int]) -> None:
        """Record the sizes of the chunks that a worker is gathering, so that their items wake it. Never raises."""
        ...

    def begin_effects(self, session_id: bytes, mark: RunMark | None = None) -> EffectsTransaction:
        """Open a transaction for a running task's own writes. All calls to this store are part of it until it ends.

        With a `mark`, PostgreSQL first ends the transactions that earlier runs of the same job or step have left open.
        """
        ...

    def mark_as_spare(self) -> None:
        """Let the store close its connection to a server while it is idle. The next call connects again."""
        ...

    def reset_for_reuse(self) -> bool:
        """Reset the connection after user code has run a transaction on it, so that the connection can be reused.

        Returns False if it cannot be reused and must be closed.
        """
        ...

    def begin(self) -> StoreTransaction:
        """Open a transaction that groups several calls to this store.

        Until the transaction ends, every call to this store runs inside it. A nested `begin` joins it too.
        """
        ...

    def lane_ends(self, lanes: Sequence[Lane]) -> list[int]:
        """Return the queue position of the last ready job for each (queue, priority) pair in `lanes`.

        A worker calls this when it cannot run any of the ready jobs, so that its next search can skip them all. A
        result is never lower than `Lane.after`, so the search never moves backwards.
        """
        ...

    def ranks(self, queues: Sequence[str]) -> list[tuple[str, int]]:
        """Return the (queue, rank) pairs that have ready jobs, where the rank is the negated priority.

        Only `queues` are checked, or all queues if it is empty. The query uses only index lookups.
        """
        ...

    def ready_prerequisites(self, job_ids: Sequence[bytes]) -> list[ReadyPosition]:
        """Return the ready jobs that must run before these jobs or batches can finish, with their queue positions.

        That includes the given jobs themselves and everything that they wait for. If there are very many, only some are
        returned.
        """
        ...

    def renew(self, session_id: bytes, lease_us: int, beat: SessionStats, known: KnownClaims = None) -> SessionStatus:
        """Extend a worker's lease, and return the jobs that it still owns and any requests from operators.

        The lease is not extended if the worker's session has already ended.

        `known` lists the jobs that the worker believes it owns, as (job id, claim count). The store may check only
        these jobs if a full search would be too slow.
        """
        ...

    def set_session_offers(self, session_id: bytes, offers: Sequence[str]) -> None:
        """Replace a worker's list of capabilities, such as "gpu=a100".

        A job that requires a capability runs only on workers that list it. The list also says which encryption keys the
        worker has.
        """
        ...

    def report_session_stats(self, session_id: bytes, beat: SessionStats) -> None:
        """Update a worker's counts of running and finished jobs, without renewing its lease."""
        ...

    def extend_lease(self, session_id: bytes, lease_us: int) -> bool:
        """Extend the lease of a worker that cannot renew it itself right now.

        Returns False if the lease has already expired or the worker is no longer registered.
        """
        ...

    def poll_session(self, session_id: bytes, known: KnownClaims = None) -> SessionStatus:
        """Return the jobs that a worker still owns and any requests from operators, without extending its lease.

        If the worker lists its running jobs in `known`, the store may check only those. That is cheaper on PostgreSQL,
        where listing all of a worker's jobs also scans the deleted rows that vacuum has not removed yet.
        """
        ...

    def end_session(self, session_id: bytes, cause: str) -> Reclaimed | None:
        """Deregister an exiting worker, and put its remaining jobs back at the front of their queues.

        Returns None if the worker was already deregistered.
        """
        ...

    # ── recovery and maintenance ──────────────────────────────────────────────────────────────────────────────────
    def reclaim_expired(self, cause: str = "lease expired") -> list[Reclaimed]:
        """Deregister every worker whose lease has expired, and take back its jobs. Uses one transaction per worker."""
        ...

    def longest_lease_in_outage_grace(self) -> int:
        """Return the longest lease of the overdue workers that hold jobs and have `SessionInfo.outlasts_lease`, or 0."""
        ...

    def reclaim(self, session_id: bytes, cause: str) -> Reclaimed | None:
        """Deregister a worker that the caller knows to be dead, and take back its jobs, even if its lease is still
        valid.
        """
        ...

    def resolve_dependencies(self, limit: int) -> int:
        """Link up to `limit` newly enqueued jobs to the jobs that they depend on. Return how many were processed.

        If a dependency has already finished, the new job may become ready or be cancelled now. Enqueueing normally does
        this work itself, but skips it inside the application's own transaction.
        """
        ...

    def continue_fan_out(self) -> bool:
        """Update the next chunk of jobs that were waiting for a job or batch that has now finished.

        A job or batch with very many dependent jobs needs several calls. Returns False if there is nothing left to
        update.
        """
        ...

    def verify_waiting(self, after: bytes, limit: int) -> VerifyResult:
        """Repair jobs that are in the state `waiting` although they no longer have anything to wait for.

        One call checks the next `limit` waiting jobs after the id `after`.
        """
        ...

    def cancel_deadlocked_children(self, after: bytes, limit: int) -> VerifyResult:
        """Break deadlocks in which a flow's child job depends on that same flow, by cancelling the child.

        One call checks the next `limit` waiting jobs after the id `after`.
        """
        ...

    def verify_slots(self, after: bytes, limit: int) -> VerifyResult:
        """Repair concurrency limits by freeing leaked slots, so that waiting jobs can run.

        A slot has leaked if its job is neither ready nor running. One call checks up to `limit` jobs that hold slots,
        starting after the job id `after`.
        """
        ...

    def verify_batch(self, after: bytes) -> VerifyResult:
        """Check the job counts of the next unfinished batch after the id `after`, and repair them if they are wrong."""
        ...

    # ── operator controls ─────────────────────────────────────────────────────────────────────────────────────────
    def cancel(self, job_id: bytes, reason: str, by: str, grace_us: int) -> State | None:
        """Cancel a job that is not running, or request that its worker cancel it.

        Returns the state that the job was in, or None if it does not exist.
        """
        ...

    def cancel_many(self, job_ids: Sequence[bytes], reason: str, by: str, grace_us: int) -> dict[bytes, State | None]:
        """Cancel several jobs in one transaction, like `cancel`. Returns the previous state of each job."""
        ...

    def honour_cancels(self, limit: int) -> int:
        """Cancel the jobs that got a cancel request while running, but were queued again, for example for a retry.

        Returns the number of jobs cancelled.
        """
        ...

    def prioritize(self, job_id: bytes, priority: int) -> State | None:
        """Change the priority of any job that is waiting to run (waiting, scheduled or ready), including a pending
        retry.

        A ready job goes behind the other jobs of its new priority. A running or finished job is left unchanged. Returns
        the state that the job was in, or None if it does not exist.
        """
        ...

    def snooze(self, job_id: bytes, run_at: int | None) -> State | None:
        """Reschedule a job for the time `run_at`. None or a past time lets the job run as soon as it can.

        If the job's expiry time or deadline comes before `run_at`, that time limit is removed. Returns the job's
        previous state, or None if the job does not exist.
        """
        ...

    def delete_job(self, job_id: bytes, *, for_good: bool = False) -> State | None:
        """Delete a succeeded or cancelled job with its history. A job in any other state is left unchanged.

        `for_good` also erases its Celery result and its corrected arguments in the audit log.

        Returns the state that the job was in, or None if it does not exist.
        """
        ...

    def pause_queue(self, queue: str, by: str, reason: str, resume_at: int | None) -> None:
        """Stop workers claiming a queue's jobs until it is resumed, or until `resume_at`. Running jobs continue.

        If an exhausted budget pauses the queue until after `resume_at`, the queue shows the budget's pause. This pause
        then applies again if the budget is lifted.
        """
        ...

    def resume_queue(self, queue: str) -> bool:
        """Resume a paused queue and reopen a closed one. Returns False if it was neither paused nor closed.

        An exhausted budget still pauses or closes the queue afterwards, unless only budgets had stopped the queue.
        """
        ...

    def close_queue(self, queue: str, by: str, reason: str) -> None:
        """Close a queue so that it drains: new jobs are refused, and existing jobs still run."""
        ...

    def close_open_queue(self, queue: str, by: str, reason: str) -> bool:
        """Close a queue like `close_queue`, but return False and change nothing if it is already closed."""
        ...

    def reopen_queue(self, queue: str, by: str) -> bool:
        """Reopen a closed queue, but only if the user `by` was the last to close it. Returns False otherwise.

        An exhausted budget that rejects new jobs keeps the queue closed.
        """
        ...

    def purge_queue(
        self,
        queue: str,
        by: str,
        limit: int,
        window: Window | None = None,
        created_before: int = ANY_TIME,
        spared_task: str = "",
    ) -> int:
        """Cancel up to `limit` jobs of a queue that are not running. Returns their number.

        A `window` restricts this to its state. For waiting and scheduled jobs, which have no index by queue, its range
        of ids applies too. The jobs of `spared_task`, and those enqueued at or after `created_before`, are left alone.
        """
        ...

    def request_worker_exit(self, session_id: bytes, action: str) -> bool:
        """Request that a live worker "drain" or "stop". Returns False if there is no such live session."""
        ...

    def retry_dead(
        self,
        job_id: bytes,
        args: str | None,
        by: str,
        keys: Mapping[str, Any] | None = None,
        *,
        dependents: bool = False,
    ) -> bool:
        """Make a dead job ready again, optionally with new arguments.

        `keys` has new values for the fields of `Options` that depend on the arguments, such as `unique` and `order`.
        With `dependents`, the same transaction restores the jobs that were cancelled because of this one.

        Its counters of attempts, crashes and so on are reset. The count of how often it was claimed is not reset.
        Returns False if the job is not in the dead letters. Raises UniqueConflict if its unique key is taken.
        """
        ...

    def restore_dependents(self, job_id: bytes, by: str) -> bool:
        """Restore the jobs that an earlier retry of this job has left cancelled. Return whether there were any."""
        ...

    def retry_many_dead(self, job_ids: Sequence[bytes], by: str, *, dependents: bool = False) -> list[bytes]:
        """Retry several dead jobs in one transaction, and return their ids.

        A job whose unique key is taken stays dead.
        """
        ...

    def resolve_dead(self, job_id: bytes, resolved: bool, by: str, notes: str) -> bool:
        """Mark a dead letter as resolved or unresolved, with user, time and notes.

        Returns False if the job is not dead.
        """
        ...

    def delete_dead(self, job_id: bytes, *, for_good: bool = False) -> bool:
        """Permanently delete a dead letter and its job. Returns False if the job is not in the dead letters."""
        ...

    def mute(self, cause: str, by: str, notes: str) -> int | None:
        """Ignore a known error, by marking all dead letters with that error as resolved.

        `cause` identifies the error (see `relet.rules.monitoring.cause`). This call checks the newest 10,000 unresolved dead
        letters. Jobs that fail later are handled by `resolve_muted`.

        Returns how many dead letters were resolved. Returns None for an unknown error: no dead letter has it, and it is
        not muted yet. Raises Refused if the matching errors cannot be decrypted, because their real cause is then
        unknown.
        """
        ...

    def unmute(self, cause: str, *, reopen: bool = False) -> int | None:
        """Reverse `mute`: stop automatically resolving the dead letters that fail with the error `cause`.

        With `reopen`, also mark the automatically resolved dead letters as unresolved again. Returns how many were
        reopened, or None if the error was not muted.
        """
        ...

    def resolve_muted(self, since: int) -> int:
        """Mark new dead letters as resolved if an operator has chosen to ignore their error. Return how many.

        Only jobs that have failed since the time `since` are examined, and at most the newest 10,000.
        """
        ...

    # ── reading ───────────────────────────────────────────────────────────────────────────────────────────────────
    @property
    def insights(self) -> Insights:
        """The read-only queries, which use the same connection."""
        ...
