"""The base class of all stores, which runs the same named SQL statements on every engine.

An engine overrides a method only where measurements show that it needs a faster one.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from relet.job.dependencies import mark_parents
from relet.job.job import Claim, NewBatch, NewJob
from relet.job.settlement import Settle, SettleAnswer
from relet.runtime.clock import Clock, SystemClock
from relet.store.db.contention import retry_transient
from relet.store.db.db_connection import DbConnection, Tx, now_in
from relet.store.db.script import run_script
from relet.store.dependencies.consequences import consequences
from relet.store.dependencies.order_key_methods import OrderKeyMethods
from relet.store.dependencies.resolve import DependencyMethods
from relet.store.flows.recording import write_records
from relet.store.jobs.adapters import AdapterMethods
from relet.store.jobs.chunks import ChunkMethods
from relet.store.jobs.deadlocks import DeadlockMethods
from relet.store.jobs.effects import RelationalEffects
from relet.store.jobs.enqueue import enqueue_script
from relet.store.jobs.enqueue_routes import Route, choose_route
from relet.store.jobs.fingerprints import FingerprintMethods
from relet.store.jobs.inbox import InboxMethods
from relet.store.jobs.late_jobs import LateJobMethods
from relet.store.jobs.maintenance import MaintenanceMethods
from relet.store.jobs.outbox import OutboxMethods
from relet.store.jobs.recovery import SessionMethods
from relet.store.jobs.run_locks import RunLocksMethods
from relet.store.jobs.turn import write_job_updates, write_settles
from relet.store.jobs.unique import needs_resolving
from relet.store.limits.breakers import BreakerMethods
from relet.store.limits.pauses import PauseMethods
from relet.store.limits.shares import ShareMethods
from relet.store.metrics.costs import write_spend
from relet.store.metrics.health import HealthMethods
from relet.store.metrics.outages import OutageMethods
from relet.store.metrics.run_stats import RunStatsMethods, count_runs
from relet.store.port.insights import Insights
from relet.store.port.notifier import Notifier
from relet.store.port.run_locks import RunMark
from relet.store.port.store import EffectsTransaction, StoreTransaction
from relet.store.port.values import ClaimRequest, Enqueued, JobUpdates, Lane, LimitedQueue, TurnResult, WhileWaiting
from relet.store.relational.access import AccessMethods
from relet.store.relational.admin import AdminMethods
from relet.store.relational.alerts import AlertMethods
from relet.store.relational.encryption import EncryptionMethods
from relet.store.relational.flows import FlowMethods
from relet.store.relational.insights import RelationalInsights
from relet.store.relational.leadership import LeadershipMethods
from relet.store.relational.webhooks import WebhookMethods
from relet.store.schedules.continuous import ContinuousScheduleMethods
from relet.store.schedules.due_times import DueTimeMethods
from relet.store.schedules.moved import MovedRoutineMethods
from relet.store.schedules.schedules import ScheduleMethods

RESOLVE_BATCH_SIZE = 500
"""The maximum number of new jobs whose dependencies one transaction resolves."""


class RelationalStore(
    SessionMethods,
    LeadershipMethods,
    MaintenanceMethods,
    LateJobMethods,
    ChunkMethods,
    DependencyMethods,
    DeadlockMethods,
    ContinuousScheduleMethods,
    MovedRoutineMethods,
    OrderKeyMethods,
    EncryptionMethods,
    ScheduleMethods,
    DueTimeMethods,
    ShareMethods,
    AdminMethods,
    BreakerMethods,
    PauseMethods,
    WebhookMethods,
    InboxMethods,
    OutboxMethods,
    RunLocksMethods,
    FingerprintMethods,
    AdapterMethods,
    AlertMethods,
    RunStatsMethods,
    HealthMethods,
    OutageMethods,
    AccessMethods,
    FlowMethods,
    ABC,
):
    """The SQL implementation of `relet.store.port.store.Store`, which documents each method."""

    has_single_writer = False

    def __init__(self, db: DbConnection) -> None:
        self._db = db
        self.real_clock: Clock = SystemClock()
        self.url = db.url

    def raise_if_caller_holds_lock(self) -> None:
        """Do nothing by default. This is a deadlock check for databases with a single write lock, such as SQLite.

        Their stores raise an error here if the caller already holds that lock, and so would wait for itself.
        """

    def set_give_way_check(self, should_give_way: Callable[[], bool] | None) -> None:
        """Do nothing by default. Stores with a single write lock, such as SQLite, override this to break deadlocks.

        In those stores, an enqueue stops waiting for the lock as soon as `should_give_way()` returns True.
        """

    def interrupt(self) -> None:
        """Cancel the running SQL statement. This default does nothing, because only a database server supports that."""

    def delays(self) -> list[tuple[int, int]]:
        return []

    def close(self) -> None:
        self._db.close()

    @retry_transient
    def now(self) -> int:
        with self._db.single_read() as tx:
            return now_in(tx)

    def enqueue(self, jobs: Sequence[NewJob], batches: Sequence[NewBatch] = ()) -> list[Enqueued]:
        if not (jobs or batches):
            return []
        jobs = mark_parents(jobs if self._db.cipher is None else self._db.cipher.encrypt_jobs(jobs))
        routes = self._enqueue_routes
        while (route := choose_route(jobs, batches, routes)) is not Route.GENERAL:
            if (answers := self._write_fast(route, jobs, batches)) is not None:
                break
            routes = routes - {route}
        else:
            answers = self._write_general(jobs, batches)
        if route is not Route.PLAIN and not self._db.in_long_transaction:
            # The SQL function checks a job's limits itself, and its answer says if it could not.
            self._resolve_after_commit(() if route is Route.SINGLE else jobs, answers)
        return answers

    @property
    @abstractmethod
    def _enqueue_routes(self) -> frozenset[Route]:
        """The fast routes that this connection can take at the moment."""

    @abstractmethod
    def _write_fast(self, route: Route, jobs: Sequence[NewJob], batches: Sequence[NewBatch]) -> list[Enqueued] | None:
        """Write the jobs on a fast route. Return None, with nothing written, if the stored jobs need another route."""

    def _write_general(self, jobs: Sequence[NewJob], batches: Sequence[NewBatch]) -> list[Enqueued]:
        if not self._db.in_long_transaction:
            return self._commit_general(jobs, batches)
        # The application's transaction may stay open for long, so avoid locks that would block other writers.
        with self._db.write() as tx:
            return run_script(tx, enqueue_script(jobs, batches, external=True))

    @retry_transient
    def _commit_general(self, jobs: Sequence[NewJob], batches: Sequence[NewBatch]) -> list[Enqueued]:
        with self._db.write() as tx:
            return run_script(tx, enqueue_script(jobs, batches))

    def _resolve_after_commit(self, jobs: Sequence[NewJob], answers: Sequence[Enqueued] = ()) -> None:
        unresolved = sum(1 for job in jobs if job.waits) + sum(map(needs_resolving, answers))
        if not unresolved:
            return
        # The jobs are already committed, so an error in checking their dependencies must not fail the enqueue.
        # A worker repeats the check later and reports any error.
        with suppress(Exception):
            while unresolved > 0 and self.resolve_dependencies(RESOLVE_BATCH_SIZE) == RESOLVE_BATCH_SIZE:
                unresolved -= RESOLVE_BATCH_SIZE

    @abstractmethod
    def turn(
        self,
        session_id: bytes,
        settles: Sequence[Settle],
        updates: JobUpdates,
        request: ClaimRequest | None,
        meanwhile: WhileWaiting = None,
    ) -> TurnResult:
        """Save the results of a worker's finished jobs, and claim new jobs for it.

        `meanwhile` is a callback that lets the worker do other work while it waits for the database. The right moment
        to call it depends on the database, so each subclass implements this method.
        """

    def _turn(
        self, session_id: bytes, settles: Sequence[Settle], updates: JobUpdates, request: ClaimRequest | None
    ) -> TurnResult:
        """Write job updates and the outcomes of finished runs, and claim new jobs, in one transaction."""
        with self._db.write() as tx:
            session_rows = tx.all("session_lock_shared", session_id=session_id)
            now = int(session_rows[0][1] if session_rows else tx.all("session_now")[0][0])
            live = bool(session_rows and session_rows[0][0])
            recorded = write_records(tx, session_id, updates.records) if updates.records else ()
            new_usage = write_job_updates(tx, session_id, updates) if updates else ()
            pauses = (*updates.limit_pauses, *write_spend(tx, new_usage))
            # Pause limits (for example when a spending budget runs out) before saving the finished jobs.
            # Otherwise, a slot that a finished job frees could go to a waiting job that the pause should block.
            if pauses:
                run_script(tx, consequences((), pauses=pauses))
            answers = self._settle(tx, session_id, settles) if settles else ()
            count_runs(tx, settles, answers)
            claims, limited = (
                self._claim(tx, session_id, request, now) if request and live and session_rows[0][2] else ((), ())
            )
            return TurnResult(live, now, answers, claims, limited, recorded=recorded)

    def _settle(self, tx: Tx, session_id: bytes, settles: Sequence[Settle]) -> tuple[SettleAnswer, ...]:
        """Write the outcomes of finished runs. Engines may override this with a fast path for plain successes."""
        return write_settles(tx, session_id, settles)

    @abstractmethod
    def _claim(
        self, tx: Tx, session_id: bytes, request: ClaimRequest, now: int
    ) -> tuple[tuple[Claim, ...], tuple[LimitedQueue, ...]]:
        """Move the requested jobs from `ready` to `running`, as far as limits allow. Each engine implements this."""

    def notifier(self) -> Notifier | None:
        return None

    def set_session_waiting(self, session_id: bytes, waits: bool) -> None:
        """Do nothing. By default, new jobs wake all idle workers, so the store need not track which are idle."""

    def hand_over(self, session_id: bytes, lanes: Sequence[Lane]) -> None:
        """Do nothing, for the same reason."""

    def set_session_gathering(self, session_id: bytes, sizes: Mapping[str, int]) -> None:
        """Do nothing, for the same reason."""

    def begin_effects(self, session_id: bytes, mark: RunMark | None = None) -> EffectsTransaction:  # noqa: ARG002  SQLite has no sessions to end
        return RelationalEffects(self._db, session_id, self)

    def mark_as_spare(self) -> None:
        """Do nothing. An idle connection to a file costs nothing that another process needs."""

    def reset_for_reuse(self) -> bool:
        """Reset the connection for its next user, and return whether it can be reused.

        This default returns False. Opening a SQLite file is cheap, and a connection's pragmas and functions cannot be
        reset.
        """
        return False

    def begin(self) -> StoreTransaction:
        return RelationalEffects(self._db, b"", self)

    def lane_ends(self, lanes: Sequence[Lane]) -> list[int]:
        with self._db.read() as tx:
            ends = [tx.all("lane_end", queue=lane.queue, rank=lane.rank, seq=lane.after)[0][0] for lane in lanes]
        return [lane.after if end is None else end for lane, end in zip(lanes, ends, strict=True)]

    def ranks(self, queues: Sequence[str]) -> list[tuple[str, int]]:
        with self._db.single_read() as tx:
            lanes = [(queue, rank) for queue, rank in tx.all("lane_ranks")]
            return [pair for pair in lanes if pair[0] in queues] if queues else lanes

    @property
    def insights(self) -> Insights:
        return RelationalInsights(self._db)
