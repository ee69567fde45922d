"""Track when store calls must use a specific database connection instead of the app's shared one.

This is the case inside a transaction that a `with` block or a running job has opened, and inside `SharedStore.through`.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Generator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Protocol

from relet.job.job import Claim
from relet.store.connections.shared_connection import SharedConnection


class ReplayedCode(Protocol):
    """The code between the steps of a flow, which runs again each time the flow resumes."""

    def unless_replayed(self, report: Callable[[], object]) -> None:
        """Call `report` only the first time that a flow reaches this point, and not each time the flow resumes.

        The call may happen a little later.
        """
        ...

    def warn_once(self, message: str) -> None:
        """Add a warning to the flow's log without repeating it.

        The warning is skipped if this run has already logged it, or if an earlier run got past this point in the code.
        """
        ...


class Running(Protocol):
    """The interface of the job that the calling code is running in."""

    @property
    def context(self) -> Any:
        """The run's `relet.context.Context`."""
        ...

    @property
    def transaction(self) -> SharedConnection | None:
        """The transaction that the run has opened, if any. It stays open until the task function returns."""
        ...

    @property
    def flow_claim(self) -> Claim | None:
        """The running flow's job as the worker claimed it, or None if the calling code is not part of a flow."""
        ...

    @property
    def between_steps(self) -> ReplayedCode | None:
        """An object for logging without duplicates from a flow's own code, which runs again whenever the flow resumes.

        None if the caller is inside a step of the flow, or in a job that is not a flow.
        """
        ...

    def wait_for(self, job_id: bytes) -> None:
        """Record that the task function is waiting for this job or batch to finish."""
        ...

    def stop_waiting_for(self, job_id: bytes) -> None:
        """Record that the task function has stopped waiting for this job or batch."""
        ...


class _ConnectionScope:
    """The connection that a `with` block has selected for the store calls inside it.

    A thread or task started in the block inherits this object and may outlive the block. Such code checks `has_exited`
    to learn that the block has ended.
    """

    __slots__ = ("connection", "has_exited", "outer", "pid")

    def __init__(self, connection: SharedConnection, outer: _ConnectionScope | None) -> None:
        self.connection = connection
        self.outer = outer
        self.pid = os.getpid()
        self.has_exited = False


RUNNING: ContextVar[Running] = ContextVar("relet_running")
_SCOPE: ContextVar[_ConnectionScope | None] = ContextVar("relet_block", default=None)


@contextmanager
def using_connection(connection: SharedConnection) -> Generator[None]:
    """Route all calls in this block through `connection`, if they are for the same store."""
    scope = _ConnectionScope(connection, _SCOPE.get())
    token = _SCOPE.set(scope)
    try:
        yield
    finally:
        scope.has_exited = True
        _SCOPE.reset(token)


@contextmanager
def waiting_for(job_id: bytes) -> Generator[None]:
    """Mark the current job run, if there is one, as waiting for another job or batch during the block."""
    run = RUNNING.get(None)
    if run is None:
        yield
        return
    run.wait_for(job_id)
    try:
        yield
    finally:
        run.stop_waiting_for(job_id)


def unless_replayed(report: Callable[[], object]) -> None:
    """Call `report`, but not a second time when a resumed flow re-executes its code from the start."""
    run = RUNNING.get(None)
    if run is None or (code := run.between_steps) is None:
        report()
    else:
        code.unless_replayed(report)


def in_transaction() -> bool:
    """Return whether the calling code is inside an open transaction of any store."""
    scope = _SCOPE.get()
    run = RUNNING.get(None)
    while scope is not None:
        if not scope.has_exited and scope.connection.is_transaction and scope.pid == os.getpid():
            return True
        scope = scope.outer
    return run is not None and run.transaction is not None


def scoped_connection(location: Callable[[], str]) -> SharedConnection | None:
    """Return the connection that store calls must use here, or None if they can use the app's shared connection.

    The innermost `with` block that has selected a connection decides, and otherwise the running job's transaction.
    `location` returns the store's address. Connections to other stores are ignored.
    """
    scope = _SCOPE.get()
    run = RUNNING.get(None)
    transaction = None if run is None else run.transaction
    if scope is None and transaction is None:
        return None
    store_at = location()
    while scope is not None:
        if not scope.has_exited and scope.connection.location == store_at and scope.pid == os.getpid():
            return scope.connection
        scope = scope.outer
    return transaction if transaction is not None and transaction.location == store_at else None
