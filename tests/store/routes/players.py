"""Play a sequence on one store, through one way of enqueueing and settling, and record what happens."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from random import Random
from typing import Any

import apsw
import psycopg
from msgspec.structs import replace

from relet.clock import DAY, SECOND, SystemClock
from relet.errors import NotFound, Refused, UniqueConflict, UsageError
from relet.job import job as jobs
from relet.job.outcome import Ended
from relet.job.settlement import Settle, SettleAnswer
from relet.rules.limits.limits import QueueRule
from relet.store.external_tx.transactions import Transactions
from relet.store.jobs.enqueue import enqueue_in
from relet.store.jobs.turn import write_job_updates, write_settles
from relet.store.metrics.run_stats import count_runs
from relet.store.port.values import Enqueued, JobUpdates, LogLine
from tests.store.beds import Bed, SqliteBed
from tests.store.helpers import Worker, decide
from tests.store.routes.sequences import (
    LIMIT,
    QUEUES,
    TASKS,
    Cancel,
    Claim,
    CloseQueue,
    Enqueue,
    Finish,
    Step,
    Wait,
    number_of,
)

_STATE = "job_id, queue, rank, flags, epoch, attempt"
_QUERIES = {
    "job": "select id, task, queue, priority, args, options, needs, created_at from relet.job",
    "waiting": f"select {_STATE}, task, needs, run_at, edges, told, limit_name, limit_key, order_key from relet.waiting",
    "scheduled": f"select {_STATE}, task, needs, run_at from relet.scheduled",
    "ready": f"select {_STATE}, task, needs, ready_at, tenant from relet.ready",
    "running": f"select {_STATE} from relet.running",
    "finished": "select job_id, outcome, epoch, attempt, ready_at, started_at, finished_at, result from relet.finished",
    "dead": "select job_id, reason, error, epoch, attempt from relet.dead",
    "attempt": "select job_id, epoch, outcome, error from relet.attempt",
    "log_line": "select job_id, epoch, message from relet.log_line",
    "unique_key": "select job_id, scope, key from relet.unique_key",
    "idempotency_key": "select job_id, key from relet.idempotency_key",
    "edge": "select child_id, parent_id, place, need, hold, outcome from relet.edge",
    "batch": "select id, total, open, succeeded, dead, cancelled, ended_at from relet.batch",
    "member": "select batch_id, job_id from relet.member",
    "slot": "select job_id, limit_name, key, units from relet.slot",
    "order_line": "select job_id, key from relet.order_line",
    "end_notice": "select job_id from relet.end_notice",
    "outbox": "select job_id, event from relet.outbox",
    "ran": "select queue, task, came, cast(sum(n) as integer) from relet.ran group by queue, task, came",
    "order of keys": "select a.job_id, b.job_id from relet.waiting a join relet.waiting b"
    " on a.order_key = b.order_key and a.order_place < b.order_place",
}

Record = dict[str, Any]
"""The answer to one step, and the rows of each table after it."""


class Player:
    """Uses the store's own methods, which take a fast route wherever they can."""

    def __init__(self, bed: Bed) -> None:
        self.bed = bed
        self.store = bed.open()
        self.store.set_limit(LIMIT, QueueRule(concurrency=2), "ann")
        self.worker = Worker(self.store, tasks=TASKS, queues=QUEUES, offers=["gpu"], lease_us=DAY)
        self._running: list[jobs.Claim] = []
        self._settled: list[jobs.Claim] = []

    def enqueue(self, call: Enqueue) -> list[Enqueued]:
        return self.store.enqueue(call.jobs, call.batches)

    def settle(self, settles: Sequence[Settle], updates: JobUpdates) -> Sequence[SettleAnswer]:
        return self.worker.turn(settles, updates).answers

    def play(self, step: Step) -> Record:
        """Take the step, do the maintenance that a worker would do next, and return the result."""
        try:
            answer = self._answer(step)
        except (UniqueConflict, Refused, NotFound, UsageError) as error:
            # If several jobs of a call have conflicts, any one of them may be named.
            is_ambiguous = isinstance(error, UniqueConflict) and isinstance(step, Enqueue) and len(step.jobs) > 1
            answer = f"{type(error).__name__}: {'' if is_ambiguous else error}"
        while self.store.resolve_dependencies(100) or self.store.promote(100):
            pass
        tables = zip(_QUERIES, self.bed.all_rows(list(_QUERIES.values())), strict=True)
        return {"answer": answer} | {name: sorted(map(_readable, rows), key=repr) for name, rows in tables}

    def _answer(self, step: Step) -> object:
        match step:
            case Enqueue():
                return [_readable(answer) for answer in self.enqueue(step)]
            case Claim():
                claims = sorted(self.worker.claim(1_000), key=lambda claim: claim.job_id)
                self._running += claims
                return [_readable((claim.job_id, claim.flags, claim.args, claim.options)) for claim in claims]
            case Finish(seed):
                return self._finish(Random(seed))
            case Wait(us):
                return self.bed.advance(us)
            case Cancel(job_id):
                return self.store.cancel(job_id, "not needed", "ann", SECOND)
            case CloseQueue(queue):
                return self.store.close_queue(queue, "ann", "")

    def _finish(self, rng: Random) -> list[SettleAnswer]:
        ending = [claim for claim in self._running if rng.random() < 0.8]
        self._running = [claim for claim in self._running if claim not in ending]
        repeated = [claim for claim in self._settled if rng.random() < 0.1]  # As after a lost reply.
        self._settled += ending
        ways = rng.choice(([Ended.SUCCESS], [Ended.SUCCESS] * 3 + [Ended.FAILURE, Ended.REJECT]))
        settles = [_settle_of(claim, rng.choice(ways)) for claim in (*ending, *repeated)]
        logs = [LogLine(claim.job_id, claim.epoch, 0, 0, "info", "done", None) for claim in ending[: rng.randint(0, 1)]]
        return list(self.settle(settles, JobUpdates(logs=logs)))


class GeneralPlayer(Player):
    """Uses only the statements that all engines share."""

    def enqueue(self, call: Enqueue) -> list[Enqueued]:
        with vars(self.store)["_db"].write() as tx:
            return enqueue_in(tx, call.jobs, call.batches)

    def settle(self, settles: Sequence[Settle], updates: JobUpdates) -> Sequence[SettleAnswer]:
        with vars(self.store)["_db"].write() as tx:
            write_job_updates(tx, self.worker.id, updates)
            answers = write_settles(tx, self.worker.id, settles)
            count_runs(tx, settles, answers)
            return answers


class TransactionPlayer(Player):
    """Enqueues as in `app.transaction()`, and saves a lone success as in `ctx.transaction()`."""

    def enqueue(self, call: Enqueue) -> list[Enqueued]:
        transaction = self.store.begin()
        try:
            return transaction.store.enqueue(call.jobs, call.batches)
        finally:
            transaction.commit()  # Commit after a refusal too, which must have left nothing behind.

    def settle(self, settles: Sequence[Settle], updates: JobUpdates) -> Sequence[SettleAnswer]:
        if len(settles) == 1 and settles[0].ended is Ended.SUCCESS:
            return [self.store.begin_effects(self.worker.id).settle(settles[0], updates)]
        return super().settle(settles, updates)


class CallerPlayer(Player):
    """Enqueues on a connection of the caller, as with `tx=`."""

    def __init__(self, bed: Bed) -> None:
        super().__init__(bed)
        self._writer = Transactions(bed.url, bed.clock if isinstance(bed, SqliteBed) else SystemClock(), bed.open)

    def enqueue(self, call: Enqueue) -> list[Enqueued]:
        # A caller can repeat the id of a single job only. Relet resends larger calls, but only on its own connection.
        if call.is_repeat and len(call.jobs) + len(call.batches) > 1:
            return super().enqueue(call)
        with self._transaction() as connection:
            return self._writer.enqueue(connection, call.jobs, call.batches)

    @contextmanager
    def _transaction(self) -> Iterator[object]:
        bed: Any = self.bed
        connection: apsw.Connection | psycopg.Connection = (
            bed._own._db.driver.raw if isinstance(bed, SqliteBed) else bed.raw
        )
        connection.execute("begin")
        try:
            yield connection
        finally:
            connection.execute("commit")


def _settle_of(claim: jobs.Claim, ended: Ended) -> Settle:
    settle = decide(claim, ended, result=claim.args) if ended is Ended.SUCCESS else decide(claim, ended, error="broken")
    # A retry's delay has random jitter, which would differ between the routes.
    return replace(settle, delay_us=settle.delay_us and 10 * SECOND, ran=(claim.queue, claim.task, 0, 0))


def _readable(row: Sequence[object]) -> tuple[object, ...]:
    """Shorten ids to their numbers, and convert PostgreSQL's booleans to integers as on SQLite."""
    return tuple(
        f"#{number_of(value)}" if isinstance(value, bytes) else int(value) if isinstance(value, bool) else value
        for value in row
    )
