"""A process that performs the operations of producers and operators, and the background work of a worker."""

from collections.abc import Generator, Sequence
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from functools import partial
from uuid import UUID

import psycopg

from relet.clock import ManualClock
from relet.maintain.outbox import KEEP_RECEIPTS_US, OutboxRelay
from tests.explorer.actions import ACTIONS, SCHEDULE
from tests.explorer.checks.states import check_purge
from tests.explorer.history import Batch, Message, QueuePause, Write
from tests.explorer.maintenance import maintain
from tests.explorer.process import Process
from tests.explorer.program import (
    Act,
    Call,
    Emit,
    Enqueue,
    Maintain,
    Operation,
    Post,
    Reclaim,
    Relay,
    Request,
    TransactionKind,
    Upsert,
    Work,
)
from tests.explorer.server import TICK_US, Server
from tests.explorer.tasks import EVENT
from tests.explorer.worker import Worker


class _Interrupted(Exception):
    """Rolls a transaction back, or ends a relay halfway."""


class Client(Process):
    """Performs every operation except `Work`."""

    def __init__(self, number: int, server: Server, workers: Sequence[Worker], cleanup: ExitStack) -> None:
        super().__init__(f"client{number}", server, cleanup)
        self._workers = workers

    def connect(self, cleanup: ExitStack) -> None:
        self.app.open()
        self._connection = cleanup.enter_context(closing(psycopg.connect(self._named(self.server.store_url))))
        self._outbox = cleanup.enter_context(self.outbox_database.connect())

    def can_perform(self, operation: Operation) -> bool:
        return not isinstance(operation, Work)

    def perform(self, operation: Operation) -> None:
        methods = {
            Enqueue: self._enqueue,
            Post: self._post,
            Emit: self._emit,
            Upsert: self._upsert,
            Act: self._act,
            Maintain: self._maintain,
            Reclaim: self._reclaim,
            Relay: self._relay,
        }
        with suppress(_Interrupted):
            methods[type(operation)](operation)

    # ── producers ──
    def _enqueue(self, operation: Enqueue) -> None:
        records = [self.history.record_of(call) for call in operation.calls]
        with self._request(operation, records):
            calls = [self.build(call) for call in operation.calls]
            if name := operation.batch:
                batch = self.app.batch(name, on_complete=self.build(Call(name)))
                batch.add_many(calls)
                jobs = batch.enqueue().jobs
                self.history.batches[name] = Batch(batch.id, records)
            elif operation.tx and operation.one_by_one:
                jobs = self.app.enqueue_many(calls[:1])
                for call in calls[1:]:
                    self.linger()
                    jobs += self.app.enqueue_many([call])
            else:
                jobs = self.app.enqueue_many(calls)
            for record, job in zip(records, jobs, strict=True):
                record.job_id = job.id
                record.is_created = job.created

    def _post(self, operation: Post) -> None:
        message = self.history.messages[operation.message] = Message(operation.then)
        with self._request(operation, [message]):
            self.app.tasks["mailbox"].options(rerun=True).enqueue()
            self.app.emit("message", operation.message)

    def _emit(self, operation: Emit) -> None:
        event = Write()
        self.history.events.append(event)
        with self._request(operation, [event]):
            self.app.emit(EVENT)

    def _upsert(self, operation: Upsert) -> None:
        with self._request(operation, []) as tx:
            call = self.build(operation.call)
            self.app.schedules.upsert(
                SCHEDULE, call, every="10m", overlap=operation.overlap, catchup=operation.catchup, tx=tx
            )

    @contextmanager
    def _request(self, request: Request, writes: Sequence[Write]) -> Generator[object]:
        """Surround a producer's calls with its transaction, if it has one, and record when they took effect."""
        moment = self.history.moment
        began = committing = moment()
        for write in writes:
            write.uses_outbox = request.tx == "outbox"
        with self._transaction(request.tx) if request.tx else nullcontext() as tx:
            yield tx
            returned = moment()
            if request.tx:
                self.linger()
                if request.rolls_back:
                    raise _Interrupted
                committing = moment()
        committed = moment()
        for write in writes:
            write.began, write.returned, write.committing, write.committed = began, returned, committing, committed

    @contextmanager
    def _transaction(self, kind: TransactionKind) -> Generator[object]:
        """Open a transaction that all calls of the app join. Yield what to pass as `tx`."""
        if kind == "app":
            with self.app.transaction():
                yield None
        elif kind == "outbox":
            with self.outbox_sessions.begin() as session, self.app.bind(session):
                yield session
        else:
            connection = self._connection
            connection.isolation_level = psycopg.IsolationLevel[kind.upper()]
            try:
                connection.execute("select 1")
                if kind == "repeatable_read":
                    self.linger()  # The snapshot grows old.
                with self.app.bind(connection):
                    yield connection
                connection.commit()
            finally:
                connection.rollback()

    # ── operators ──
    def _act(self, operation: Act) -> None:
        history = self.history
        action = ACTIONS[operation.action]
        job = next((job for job in history.jobs.values() if job.label == operation.job), None)
        if action.states and job is None:
            return
        history.attempted.add(operation.action)
        began = history.moment()
        if operation.action == "pause":
            pause = QueuePause(self.server.ticks, began=began)
            history.queue_pauses.append(pause)
        if operation.action == "cancel in transaction":
            with self._transaction("read_committed") as tx:
                answer = action.perform(self.app, job.id, tx)
                self.linger()
        else:
            answer = action.perform(self.app, job.id) if action.states else action.perform(self.app)
        if operation.action in ("cancel", "cancel in transaction") and answer:
            job.cancelled = min(job.cancelled, history.moment())
        if operation.action == "cancel" and answer:
            job.tree_cancelled = min(job.tree_cancelled, history.moment())
        if operation.action == "keep steps":
            history.kept.update(answer)
        if operation.action == "purge":
            check_purge(history, began, answer.skipped)
        if operation.action == "pause":
            pause.committed = history.moment()

    # ── background work ──
    def _maintain(self, operation: Maintain) -> None:
        self.history.attempted.update(operation.tasks)
        if operation.ticks:
            self.server.advance(TICK_US)
        with self.app._shared_store.use() as store:
            for task in operation.tasks:
                self.do_duty("maintenance", partial(maintain, task, self.app, store, self.history.ids))

    def _reclaim(self, operation: Reclaim) -> None:
        if (session := self._workers[operation.worker].session) is None:
            return
        self.history.attempted.add("reclaim")
        with self.app._shared_store.use() as store:
            match operation.cause:
                case "killed":
                    reclaim = partial(store.reclaim, session.session_id, "killed")
                case "left":
                    reclaim = partial(store.end_session, session.session_id, "drained")
                case "expired":
                    self.server.expire_lease(UUID(bytes=session.session_id))
                    reclaim = store.reclaim_expired
            self.do_duty("a reclaim", reclaim)

    def _relay(self, operation: Relay) -> None:
        def after_writing() -> None:
            if operation.dies:
                raise _Interrupted

        # For this relay, a receipt is old enough to delete if it is older than every run in progress.
        times = [worker.last_began_at for worker in self._workers if worker.execution]
        clock = ManualClock(min(times, default=self.server.clock.now()) + KEEP_RECEIPTS_US)
        relay = OutboxRelay("outbox", "", self.app._shared_store.hold, after_writing, clock, lambda *_, **__: None)
        self.do_duty("the relay", partial(relay.relay, self._outbox))
        if operation.prunes_receipts:
            relay.prune(self._outbox)
