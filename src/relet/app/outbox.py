"""Let a caller look up a job right after its commit, although the job may still be in the outbox."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Protocol, TypeVar

from relet.errors import NotFound
from relet.runtime.clock import MS, SECOND, Clock, pause, time_of_id
from relet.store.external_tx.application import ApplicationDatabase
from relet.store.external_tx.outbox import peek

T = TypeVar("T")

RELAY_WAIT_US = 2 * SECOND
"""How long a lookup waits for a job that may be in the outbox."""
POLL_US = 50 * MS
WRITE_DELAY_US = 10 * SECOND
"""The longest time that is expected between making a job's id and writing its row to the outbox."""


class OutboxApp(Protocol):
    """The parts of `App` that tell whether a job may be in an outbox."""

    @property
    def _databases(self) -> Sequence[ApplicationDatabase]: ...
    @property
    def _uses_override_store(self) -> bool: ...
    @property
    def _real_clock(self) -> Clock: ...


def despite_relay(app: OutboxApp, ids: Collection[bytes], attempt: Callable[[], T]) -> T:
    """Call `attempt`. If it raises NotFound while one of these jobs may be in the outbox, repeat it for a moment."""
    try:
        return attempt()
    except NotFound:
        if not app._databases or app._uses_override_store or not ids:
            raise
    clock = app._real_clock
    newest = max(ids)
    age_us = clock.now() - time_of_id(newest)
    wait_us = RELAY_WAIT_US if may_be_in_outbox(app, newest) else RELAY_WAIT_US - abs(age_us)
    deadline = clock.steady() + wait_us
    while True:
        try:
            return attempt()
        except NotFound:
            if clock.steady() >= deadline:
                raise
        pause(POLL_US)


def may_be_in_outbox(app: OutboxApp, job_id: bytes) -> bool:
    """Return whether an outbox has a row from the moment at which this job or batch was enqueued."""
    made_at = time_of_id(job_id)
    databases = () if app._uses_override_store else app._databases
    return any(peek(database, made_at - SECOND, made_at + WRITE_DELAY_US, cap=1)[0] for database in databases)
