"""Warn if a SQLAlchemy session discards a job or an event, apparently by accident.

"Commit, then enqueue" is a habit from brokers. Through a session, such a job belongs to the next transaction, which may
never commit. A job that is rolled back together with the rows before it is no accident. Telling the two apart
needs a `Database`. Without one, only closing a session with uncommitted jobs causes a warning.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any, Protocol

from sqlalchemy import event
from sqlalchemy.orm import Session, SessionTransaction

from relet.introspection.sqlalchemy import add_listener, has_listener
from relet.logs import get_logger
from relet.store.external_tx.sqlalchemy_sessions import blocking, is_async, is_autobegun
from relet.store.external_tx.sqlalchemy_writes import are_writes_known, has_uncommitted_rows, watch_transactions

_LOG = get_logger("relet.enqueue")
_ATTRIBUTE = "relet_jobs"


class Block(Protocol):
    """A block of `app.bind`, or a request."""

    has_failed: bool


@dataclass
class _FlaskRequest:
    """Learns how a request ends. Flask closes its session when it has already turned an exception into a response."""

    has_failed: bool = False

    def note_response(self, response: Any) -> Any:
        self.has_failed = response.status_code >= HTTPStatus.BAD_REQUEST
        return response


@dataclass
class _Enqueue:
    subjects: Collection[str]
    transaction: SessionTransaction
    """The transaction or savepoint whose rollback would discard the jobs."""
    follows_rows: bool
    follows_commit: bool
    warns_on_close: bool
    block: Block | None


@dataclass
class SessionJobs:
    """The uncommitted enqueues of one session."""

    enqueues: list[_Enqueue] = field(default_factory=list[_Enqueue])
    has_committed: bool = False
    is_atomic: bool = False
    """Whether this is an atomic task's session. It warns only if the task succeeds, as a retry would enqueue again."""
    dropped: set[str] = field(default_factory=set[str])

    def discard(self, transaction: SessionTransaction | None) -> list[_Enqueue]:
        """Forget the enqueues of a transaction. Note those that followed a commit, and return the others."""
        discarded: list[_Enqueue] = []
        while self.enqueues and self.enqueues[-1].transaction is transaction:
            discarded.append(self.enqueues.pop())
        self.dropped.update(subject for each in discarded if each.follows_commit for subject in each.subjects)
        if not self.is_atomic:
            self.warn_of_dropped()
        return [each for each in discarded if not each.follows_commit]

    def warn_of_dropped(self) -> None:
        """Warn of the discarded jobs that directly followed a commit."""
        for subject in sorted(self.dropped):
            _LOG.warning(
                "%s was discarded, because it was enqueued in a SQLAlchemy session after that session's last commit, "
                "and the session was then rolled back or closed. Enqueue before the commit, or commit again.",
                subject,
            )
        self.dropped.clear()


def jobs_of(session: Session) -> SessionJobs:
    return vars(session).setdefault(_ATTRIBUTE, SessionJobs())


def watch_sessions() -> None:
    """Listen to all sessions. Call this only during set-up, because it can break a query of another thread."""
    if not event.contains(Session, "after_commit", _on_commit):
        watch_transactions()
        for name, listener in _LISTENERS.items():
            event.listen(Session, name, listener)


def note_enqueue(tx: Any, subjects: Iterable[str], block: Block | None) -> None:
    """Record that jobs or events were written through `tx`. Each subject is a phrase such as "a job of ship"."""
    session = blocking(tx)
    if not isinstance(session, Session) or (transaction := _innermost_transaction(session)) is None:
        return
    if not has_listener(session, "after_transaction_end", _on_end):
        for name, listener in _LISTENERS.items():
            add_listener(session, name, listener)
    jobs = jobs_of(session)
    previous = jobs.enqueues[-1] if jobs.enqueues else None
    # Asking the session takes time in proportion to its pending objects, so a loop of enqueues asks only once.
    has_rows = (previous is not None and previous.follows_rows) or has_uncommitted_rows(session)
    has_no_rows = not has_rows and are_writes_known(session)
    follows_commit = (jobs.has_committed or jobs.is_atomic) and is_autobegun(session) and has_no_rows
    if (flask := sys.modules.get("flask")) and flask.has_request_context() and not jobs.is_atomic and block is None:
        block = (previous and previous.block) or _watch_request(flask)
    # An async session is closed in another asyncio task, which does not see the exception that ends a request.
    may_hide_failure = block is None and is_async(tx) and has_rows and not jobs.has_committed
    warns_on_close = not (jobs.is_atomic or may_hide_failure)
    enqueue = _Enqueue(set(subjects), transaction, has_rows, follows_commit, warns_on_close, block)
    if enqueue != previous:
        jobs.enqueues.append(enqueue)


def _watch_request(flask: Any) -> Block:
    request = _FlaskRequest()
    flask.after_this_request(request.note_response)
    return request


def _innermost_transaction(session: Session) -> SessionTransaction | None:
    return session.get_nested_transaction() or session.get_transaction()


def _on_commit(session: Session) -> None:
    if not session.in_nested_transaction():
        jobs = jobs_of(session)
        jobs.enqueues.clear()
        jobs.has_committed = True


def _on_rollback(session: Session) -> None:
    jobs_of(session).discard(_innermost_transaction(session))


def _on_end(session: Session, transaction: SessionTransaction) -> None:
    jobs: SessionJobs | None = vars(session).get(_ATTRIBUTE)
    if jobs is None or not jobs.enqueues:
        return
    if transaction.parent is None:
        _warn_of_close(jobs.discard(transaction))
        return
    for enqueue in reversed(jobs.enqueues):
        if enqueue.transaction is not transaction:
            break
        enqueue.transaction = _innermost_transaction(session) or transaction.parent


def _warn_of_close(discarded: list[_Enqueue]) -> None:
    if sys.exception() is not None or any(each.block and each.block.has_failed for each in discarded):
        return
    for subject in sorted({subject for each in discarded if each.warns_on_close for subject in each.subjects}):
        _LOG.warning(
            "%s was discarded, because the SQLAlchemy session in which it was enqueued was closed without a commit. "
            "Call session.commit() after the enqueue, or session.rollback() to discard it on purpose.",
            subject,
        )


_LISTENERS = {"after_commit": _on_commit, "after_rollback": _on_rollback, "after_transaction_end": _on_end}
