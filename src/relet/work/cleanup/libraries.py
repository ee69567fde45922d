"""Hooks that clean up Django connections and SQLAlchemy sessions, so that one job cannot break the next.

These hooks wrap all of the app's own hooks. Each is used only if its library has been imported, and its version fits.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncGenerator, Generator
from contextlib import nullcontext, suppress
from typing import TYPE_CHECKING

from relet.app.tasks.hooks import Hook
from relet.integrations import Integration
from relet.job.error_matching import is_read_only
from relet.store.external_tx.django import ASYNC_ORM, close_connections, has_django, ignore_open_blocks
from relet.store.external_tx.django_tenants import has_tenants

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

    from relet.work.cleanup.sqlalchemy import SessionTracker

_NO_SESSIONS = nullcontext()
_SESSION_CLEANUP = Integration(
    "roll back the SQLAlchemy sessions that a job leaves open",
    requires="SQLAlchemy 1.4, 2.0 or 2.1",
    uses=("sqlalchemy.orm:Session.get_transaction", "relet.work.cleanup.sqlalchemy:SessionTracker"),
)
_SESSION_WRITES = Integration(
    "refuse a checkpoint or a step inside the transaction of a SQLAlchemy session",
    requires="SQLAlchemy 2.0 or 2.1",
    uses=("sqlalchemy.orm:SessionTransactionOrigin", "relet.store.external_tx.sqlalchemy_writes:watch_session"),
)


class RunLibraries:
    """Detects whether this process has loaded Django or SQLAlchemy, and provides the cleanup hooks for them."""

    def __init__(self) -> None:
        self._django = False
        self._sqlalchemy = False
        self._has_checked = False

    @property
    def tracks_sessions(self) -> bool:
        """Whether `hooks` includes the cleanup of SQLAlchemy sessions."""
        return self._sqlalchemy

    def detect(self) -> bool:
        """Check whether Django and SQLAlchemy have been imported.

        Return True on the first call, and when another library has been loaded since the last call.
        """
        django = self._django or has_django()
        sqlalchemy = self._sqlalchemy or has_sqlalchemy()
        if self._has_checked and sqlalchemy is self._sqlalchemy and django is self._django:
            return False
        self._django = django
        self._sqlalchemy = sqlalchemy
        self._has_checked = True
        return True

    def hooks(self, *, is_async: bool, lent: bool) -> list[Hook]:
        """Return the Django and SQLAlchemy cleanup hooks for a task.

        `lent` is True if the task runs in the caller's own thread, not in a worker's. The Django connections then
        belong to the caller, so they are not cleaned up.
        """
        hooks = [_ASYNC_CONNECTIONS if is_async else _CONNECTIONS] if self._django and not lent else []
        if self._django and lent:
            hooks.append(_OPEN_BLOCKS)
        if self._sqlalchemy:
            hooks.append(_ASYNC_SESSIONS if is_async else _SESSIONS)
        return hooks


def has_sqlalchemy() -> bool:
    return "sqlalchemy.orm" in sys.modules


def close_all_sessions() -> None:
    """Roll back and reset every SQLAlchemy session of this process. No job may be running."""
    with suppress(Exception):  # A session releases a lost connection even if this fails.
        sys.modules["sqlalchemy.orm"].close_all_sessions()


def close_thread_connections() -> None:
    """Close the Django connections of the current worker thread, which is about to end."""
    close_connections()


# The functions below import their dependencies lazily.
# Before the first job runs, the application may still be in the middle of importing Django or SQLAlchemy.
def protect_async_engines() -> None:
    """Keep the loops of `TaskThread`s from sharing SQLAlchemy's connections, if that library is loaded."""
    if has_sqlalchemy() and _SESSION_CLEANUP.fits():
        from relet.work.cleanup.sqlalchemy import separate_pools

        separate_pools()


def session_cleanup(*, sees_writes: bool = False) -> SessionTracker | nullcontext[None]:
    """Return a sync or async context manager that rolls back the SQLAlchemy sessions that a job or a step leaves open.

    Otherwise the next job or step could commit those changes. `sees_writes` has the effect of `watch_session_writes`.
    """
    if not (has_sqlalchemy() and _SESSION_CLEANUP.fits()):
        return _NO_SESSIONS
    from relet.work.cleanup.sqlalchemy import SessionTracker

    protect_async_engines()  # The application may have imported SQLAlchemy after the worker's start.
    tracker = SessionTracker()
    if sees_writes and _SESSION_WRITES.fits():
        tracker.on_begin = _watch_session
    return tracker


def watch_session_writes() -> None:
    """Let `has_uncommitted_session` see the running job's later statements. It always sees what the ORM flushes."""
    if (tracker := _tracker_of_writes()) is not None:
        tracker.on_begin = _watch_session


def _watch_session(session: Session) -> None:
    from relet.store.external_tx.sqlalchemy_writes import watch_session

    watch_session(session)


def has_uncommitted_session() -> bool:
    """Return whether the running job is inside a session's `begin()`, or has written through one without a commit."""
    if (tracker := _tracker_of_writes()) is None or not tracker.open:
        return False
    from relet.store.external_tx.sqlalchemy_sessions import is_autobegun
    from relet.store.external_tx.sqlalchemy_writes import has_uncommitted_rows

    return any(
        began.wrote or not is_autobegun(session) or has_uncommitted_rows(session)
        for session, began in list(tracker.open.items())
        if session.in_transaction()
    )


def _tracker_of_writes() -> SessionTracker | None:
    if not (has_sqlalchemy() and _SESSION_WRITES.fits()):
        return None
    from relet.work.cleanup.sqlalchemy import current_tracker

    return current_tracker()


def clean_django_connections() -> Generator[None]:
    """Reset Django's connections before and after a synchronous task runs."""
    from relet.work.cleanup.django_connections import discard_connections, reset_connections

    reset_connections()
    try:
        yield
    except Exception as error:
        if is_read_only(error):
            discard_connections()
        raise
    finally:
        reset_connections()


async def clean_django_connections_async() -> AsyncGenerator[None]:
    """Give an async task its own thread, and so its own connections, for Django's ORM."""
    from relet.work.cleanup.django_connections import in_own_thread, in_request_thread

    # Jobs that shared a thread would also share its tenant.
    own_thread = in_own_thread if ASYNC_ORM.fits() else in_request_thread if has_tenants() else nullcontext
    async with own_thread():
        yield


def roll_back_sessions() -> Generator[None]:
    """Roll back the SQLAlchemy sessions that a synchronous task leaves in a transaction."""
    with session_cleanup():
        yield


async def roll_back_sessions_async() -> AsyncGenerator[None]:
    """Roll back the SQLAlchemy sessions that an async task leaves in a transaction."""
    async with session_cleanup():
        yield


_CONNECTIONS, _ASYNC_CONNECTIONS, _SESSIONS, _ASYNC_SESSIONS = (
    Hook(fn, "run")
    for fn in (clean_django_connections, clean_django_connections_async, roll_back_sessions, roll_back_sessions_async)
)
_OPEN_BLOCKS = Hook(ignore_open_blocks, "run")
