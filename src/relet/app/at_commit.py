"""Make a change inside Django's `atomic()` wait for the commit, where it cannot be written in that transaction.

A rollback then takes the change back. A crash right after the commit can still lose it, which only an outbox prevents.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, cast

from relet.app.cancel_requests import CancelInTransaction
from relet.errors import NotFound, Refused, UsageError
from relet.formats.duration import Duration
from relet.formats.textsafe import describe
from relet.job.job import NewBatch, NewJob, options_of
from relet.logs import get_logger
from relet.store.external_tx.django import connection_to_commit, find_django_transaction, run_in_orm_thread
from relet.store.jobs.enqueue import save_aliases
from relet.store.port.inbox import OutboxEntry
from relet.store.port.values import Enqueued

if TYPE_CHECKING:
    from relet.app.enqueue import EnqueueMixin

T = TypeVar("T")


class AtCommit:
    """Stands for a Django transaction wherever a `tx` is expected, but only remembers what to do when it commits."""

    def __init__(self, app: EnqueueMixin, connection: Any) -> None:
        self._app = app
        self._connection = connection

    @classmethod
    def find(cls, app: object) -> AtCommit | None:
        """Return the commit that this thread is waiting for, unless the app is in a transaction of its own."""
        connection = connection_to_commit()
        owner = cast("EnqueueMixin", app)
        shared = owner._shared_store
        if connection is None or shared.transaction is not None or shared.has_own_connection:
            return None
        return cls(owner, connection)

    def run(self, action: Callable[[], object]) -> None:
        """Call `action` when this transaction has committed, and so has any that is open on another database."""

        def on_commit() -> None:
            if (outer := self.find(self._app)) is not None:
                outer.run(action)
                return
            try:
                action()
            except (Refused, NotFound) as error:
                # Raising would make Django skip the commit's remaining callbacks, and so lose their jobs.
                get_logger().error("a change was refused after the commit of its transaction: %s", describe(error))

        self._connection.on_commit(on_commit)

    def enqueue(self, jobs: Sequence[NewJob], batches: Sequence[NewBatch]) -> list[Enqueued]:
        """Enqueue the jobs at the commit. As through an outbox, the id of a duplicate then becomes an alias."""
        if any(job.on_conflict == "raise" for job in jobs):
            raise UsageError(
                f"on_conflict='raise' cannot be used inside atomic() on Django's database {self._connection.alias!r}. The "
                "jobs are stored elsewhere, so a duplicate is found only after the commit. Nothing was enqueued. Use "
                "on_conflict='existing', or pass tx=False to enqueue at once."
            )
        with self._app._shared_store.use("read") as store:  # After the commit, it would be too late to refuse.
            if closed := store.closed_queues({job.queue for job in jobs}):
                raise Refused(f"The queue {min(closed)!r} is closed to new jobs. Nothing was enqueued.")
        self.run(partial(self._write, jobs, batches))
        return [Enqueued(job.id, True) for job in jobs]

    def _write(self, jobs: Sequence[NewJob], batches: Sequence[NewBatch]) -> None:
        try:
            answers = self._app._commit(jobs, batches)
        except (Refused, NotFound, UsageError) as error:
            problem = f"refused after the commit of its transaction: {describe(error)}"
            with self._app._shared_store.use() as store:
                store.reject_relayed(self._app.ids.job().hex(), OutboxEntry(list(jobs), list(batches)), problem)
            get_logger().error(
                "a job of %s is a dead letter, because it was %s", jobs[0].task if jobs else "a batch", problem
            )
            return
        if any(job.id != answer.job_id for job, answer in zip(jobs, answers, strict=True)):
            with self._app._shared_store.use() as store:
                store.write_values(partial(save_aliases, jobs, answers))

    def cancel(
        self, job_ids: Sequence[bytes], cancel: Callable[[], object], reason: str, by: str, grace: Duration | None
    ) -> None:
        """Call `cancel` at the commit. Until then, the caller may already enqueue a new job with the same unique key."""
        app = self._app
        joined = None if app._uses_override_store else find_django_transaction(lambda: app._transaction_writer.location)
        if joined is not None:
            CancelInTransaction(app, joined, reason, by, grace).write(job_ids)
        elif (app._uses_override_store or app._implicit_transaction()) and self._has_unique_key(job_ids):
            if app._uses_override_store:  # A test enqueues at once, so its cancel must not come later.
                cancel()
                return
            raise UsageError(
                "A job with a unique key cannot be cancelled inside a transaction that uses the outbox, because a new job "
                "with that key could arrive first, and be dropped. Nothing was cancelled. To replace the job, enqueue "
                "with on_conflict='replace'. Otherwise cancel it in transaction.on_commit()."
            )
        self.run(cancel)

    def _has_unique_key(self, job_ids: Sequence[bytes]) -> bool:
        with self._app._shared_store.use("read") as store:
            rows = store.insights.jobs_by_id(job_ids).values()
        return any(options_of(row.options).unique is not None for row in rows)


async def in_callers_thread(app: object, call: Callable[[], T]) -> T:
    """Make a blocking call for async code, in the thread of its Django transaction if it has one."""
    owner = cast("EnqueueMixin", app)
    return await (run_in_orm_thread(call) if await owner._is_in_django_transaction(None) else owner._threads.run(call))
