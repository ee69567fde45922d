"""Write the members of a group or chord in batches, so that they share their commits.

Celery sends a group inside one `producer_or_acquire` block, and `application.py` gives each such block a `GroupWriter`.

A group's generator runs between two members, and may commit or roll back. Members that wait for their batch must share
the fate of the transaction in which they were sent, so the writer is told before that transaction ends or begins a
savepoint. If its end cannot be watched, they must not wait.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any, NamedTuple

from relet.app import App
from relet.app.binding import Watcher
from relet.contrib.celery.bridge import Bridge
from relet.contrib.celery.jobs import index_relatives
from relet.errors import OutcomeUnknown, ReletError, StoreError
from relet.introspection.celery import exceptions, signals
from relet.job.job import NewJob
from relet.store.external_tx.transactions import kind_of

BATCH_JOBS = 100
BATCH_BYTES = 1024 * 1024
MAX_WAIT_SECONDS = 0.1
"""How long a member may wait for further ones, which a generator may be slow to produce."""

_CURRENT: ContextVar[GroupWriter | None] = ContextVar("relet_celery_group_writer", default=None)


class Destination(NamedTuple):
    """What decides the transaction of a job. The jobs of a batch must agree on it."""

    task_joins: bool
    is_in_transaction: bool


class GroupWriter:
    """Collects the members that one thread sends, and writes each batch whole or not at all."""

    def __init__(self, bridge: Bridge) -> None:
        self._bridge = bridge
        self._owner: tuple[int, int] | None = _this_thread()
        self._lock = threading.Lock()  # It is looked up now, because gevent may have replaced it since the import.
        self._timer: threading.Timer | None = None
        self._end_watch: Callable[[], None] | None = None
        self._jobs: list[NewJob] = []
        self._bytes = 0
        self._destination = Destination(task_joins=False, is_in_transaction=False)
        self._was_tried = False
        """True once a write of the batch was tried. It may have been committed, so only the same jobs may be tried again."""
        self._has_raised = False
        """True if the sender's latest write of a batch has failed."""
        self._written = 0
        self._in_doubt = 0
        """The number of members whose write has had an unknown outcome."""

    def serves(self, bridge: Bridge) -> bool:
        """Return whether the caller may use this writer. A context variable also reaches other threads and children."""
        return bridge is self._bridge and self._owner == _this_thread()

    def add(self, job: NewJob, *, is_in_transaction: bool) -> None:
        """Take a member, or write it. Raises OperationalError and Relet's own errors, also for earlier members.

        A member never joins a batch whose write fails in the same call, so Celery may publish it again after an error.
        """
        destination = Destination(self._bridge.joins_now(job.task), is_in_transaction)
        with self._lock:
            fits = not self._jobs or destination == self._destination
            may_wait = fits and self._may_wait(job, is_in_transaction=is_in_transaction)
            if fits and (self._is_full or not may_wait):
                self._write_batch()
            # In a transaction, no member could start before the commit, so it needs no timer.
            if may_wait and (self._jobs or (self._start_watch(job) if is_in_transaction else self._start_timer())):
                self._destination = destination
                self._jobs.append(job)
                self._bytes += len(job.args)
            else:
                with self._describing_errors(1):
                    write_alone(self._bridge, job)
                self._written += 1

    def make_way(self) -> None:
        """Write the waiting members before another group, unless a transaction around that group could discard them."""
        if self._jobs and self._bridge.commits_at_once():
            self._flush()

    def _flush(self) -> None:
        with self._lock:
            self._write_batch()

    def close(self, error: BaseException | None) -> None:
        """Write the last members. As on a broker, those before an `error` are sent, unless their write has caused it."""
        self._owner = None
        try:
            if error is None:
                self._flush()
            elif self._jobs and not self._has_raised:
                try:
                    self._flush()
                except Exception as second:  # noqa: BLE001  the caller must get the first error
                    error.add_note(f"The last {len(self._jobs):,} tasks before this error were not sent: {second}")
        finally:
            with self._lock:
                self._clear()

    @property
    def _is_full(self) -> bool:
        return self._was_tried or len(self._jobs) >= BATCH_JOBS or self._bytes >= BATCH_BYTES

    def _may_wait(self, job: NewJob, *, is_in_transaction: bool) -> bool:
        # These signals promise that the job exists. They cannot be postponed, because tracing libraries end in them
        # the span that they have begun in `before_task_publish`.
        if _has_receiver(signals.after_task_publish, job.task) or _has_receiver(signals.task_sent, job.task):
            return False
        if not job.options.is_adapted:  # The unique key of a native task could refuse the whole batch.
            return False
        return bool(self._jobs) or is_in_transaction or not self._bridge.writes_in_callers_thread()

    def _start_timer(self) -> bool:
        timer = threading.Timer(MAX_WAIT_SECONDS, copy_context().run, [self._write_overdue])
        timer.name = "relet-celery-group"
        try:
            timer.start()
        except RuntimeError:  # The interpreter is shutting down, or the process may have no more threads.
            return False
        self._timer = timer
        return True

    def _start_watch(self, job: NewJob) -> bool:
        bridge = self._bridge
        self._end_watch = watch_transaction(bridge.app, bridge.transaction_for(job.task), self._before_boundary)
        return self._end_watch is not None

    def _before_boundary(self, keeps_writes: bool) -> None:
        if self._lock.locked():  # This is a savepoint of the writer's own.
            return
        with self._lock:
            try:
                if keeps_writes:
                    self._write_batch()
            finally:
                self._clear()

    def _write_overdue(self) -> None:
        # After a failure, the sender repeats the write and gets the error.
        with self._lock, suppress(Exception):
            if self._timer is threading.current_thread() and not self._was_tried:
                self._was_tried = True
                with self._describing_errors(len(self._jobs)):
                    self._bridge.try_enqueue(self._jobs)
                self._after_write()

    def _write_batch(self) -> None:
        if not self._jobs:
            return
        self._was_tried = self._has_raised = True
        with self._describing_errors(len(self._jobs)):
            self._bridge.enqueue(self._jobs)
        self._has_raised = False
        self._after_write()

    def _after_write(self) -> None:
        jobs = self._jobs
        self._written += len(jobs)
        self._in_doubt = 0
        self._clear()
        index_relatives(self._bridge, jobs)

    def _clear(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._end_watch is not None:
            self._end_watch()
        self._timer = self._end_watch = None
        self._jobs = []
        self._bytes = 0
        self._was_tried = False

    @contextmanager
    def _describing_errors(self, count: int) -> Generator[None]:
        """Add to an error of the block, which writes `count` members, how much of the group has been sent."""
        try:
            yield
        except ReletError as error:
            if isinstance(error, OutcomeUnknown):
                self._in_doubt = count
            unknown = f", and {self._in_doubt:,} more may have been" if self._in_doubt else ""
            progress = (
                f"Of this group, {self._written:,} tasks had already been sent{unknown}. The others were not. If you "
                "send the whole group again, the tasks that were sent run twice."
            )
            if isinstance(error, StoreError):
                raise exceptions.OperationalError(f"{error} {progress}") from error
            error.add_note(progress)
            raise


def write_alone(bridge: Bridge, *jobs: NewJob) -> None:
    """Write the jobs of one message at once, all or none."""
    bridge.enqueue(jobs)
    if jobs[0].options.related_ids:
        index_relatives(bridge, jobs)


@contextmanager
def writing_groups(bridge: Bridge, acquire_producer: Any) -> Generator[Any]:
    """Enter Celery's context manager for a producer. The members that the block sends are written by its end."""
    if outer := current_writer(bridge):  # A chord inside a group must not overtake the members before it.
        outer.make_way()
    with acquire_producer as producer:
        writer = GroupWriter(bridge)
        token = _CURRENT.set(writer)
        try:
            yield producer
        except BaseException as error:
            writer.close(error)
            raise
        else:
            writer.close(None)
        finally:
            _CURRENT.reset(token)


def current_writer(bridge: Bridge) -> GroupWriter | None:
    """Return the writer of the group that this thread is sending through this application, or None."""
    writer = _CURRENT.get()
    return writer if writer is not None and writer.serves(bridge) else None


def _this_thread() -> tuple[int, int]:
    return os.getpid(), threading.get_ident()


def _has_receiver(signal: Any, task: str) -> bool:
    return bool(signal.receivers) and signal.has_listeners(task)


# ── Watching the caller's transaction ─────────────────────────────────────────────────────────────────────────────────
_KEEPS_WRITES = {"commit": True, "savepoint": True, "rollback": False, "savepoint_rollback": False}
"""The methods of Django's connection to watch. Django has no hook that runs before them."""
_WATCHERS = "relet_watchers"
"""The attribute of a watched connection that holds its watchers, and the attributes that the watch has replaced."""


def watch_transaction(app: App, tx: Any, watcher: Watcher) -> Callable[[], None] | None:
    """Watch a Django transaction, or the open `app.transaction()` if `tx` is None.

    Return the function that ends the watch, or None for any other transaction.
    """
    if tx is not None:
        # `django.db.connection` is only a proxy for the object whose methods `atomic()` calls.
        connection = sys.modules["django.db"].connections[tx.alias] if kind_of(tx) == "django" else None
        return connection and _watch_django(app, connection, watcher)
    binding = app._binding.get()
    if binding is None or not binding.is_active or binding.watchers is None:
        return None
    binding.watchers.append(watcher)
    return partial(binding.watchers.remove, watcher)


def _watch_django(app: App, connection: Any, watcher: Watcher) -> Callable[[], None]:
    def watch(keeps_writes: bool) -> None:
        with app.bind(connection):  # Django has already left its `atomic()` block when it commits.
            watcher(keeps_writes)

    attributes: dict[str, Any] = connection.__dict__
    if _WATCHERS not in attributes:
        attributes[_WATCHERS] = [], {name: attributes[name] for name in _KEEPS_WRITES if name in attributes}
        for name in _KEEPS_WRITES:
            attributes[name] = partial(_call_watched, connection, name, getattr(connection, name))
    watchers, earlier = attributes[_WATCHERS]
    watchers.append(watch)

    def end() -> None:
        watchers.remove(watch)
        if not watchers:
            for name in (_WATCHERS, *_KEEPS_WRITES):
                del attributes[name]
            attributes.update(earlier)

    return end


def _call_watched(connection: Any, name: str, method: Callable[..., Any], *args: Any) -> Any:
    watchers: list[Watcher] = getattr(connection, _WATCHERS)[0]
    try:
        for watcher in [*watchers]:
            watcher(_KEEPS_WRITES[name])
    except BaseException:
        if name == "commit":  # Django rolls back only after its own errors.
            connection.rollback()
        raise
    return method(*args)
