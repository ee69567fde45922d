"""Warn if a SQLAlchemy session is closed with an enqueue that came after its last commit.

"Commit, then enqueue" is a habit from brokers. In `app.bind`, such an enqueue begins another transaction, which closing
the session rolls back.
"""

from __future__ import annotations

from sqlalchemy import event
from sqlalchemy.orm import Session, SessionTransaction

from relet.logs import get_logger

_LOG = get_logger("relet.enqueue")
_HAS_LATE_ENQUEUE = "relet_has_late_enqueue"
"""A key in `Session.info`, which is missing until the session's first commit."""


def watch_late_enqueues() -> None:
    """Listen to all sessions. This may be repeated."""
    if not event.contains(Session, "after_commit", _on_commit):
        event.listen(Session, "after_commit", _on_commit)
        event.listen(Session, "after_rollback", _on_rollback)
        event.listen(Session, "after_transaction_end", _on_end)


def note_enqueue(session: Session) -> None:
    """Record that a job or an event is being written through this session."""
    if _HAS_LATE_ENQUEUE in session.info:
        session.info[_HAS_LATE_ENQUEUE] = True


def _on_commit(session: Session) -> None:
    if not session.in_nested_transaction():
        session.info[_HAS_LATE_ENQUEUE] = False


def _on_rollback(session: Session) -> None:
    if _HAS_LATE_ENQUEUE in session.info:
        session.info[_HAS_LATE_ENQUEUE] = False


def _on_end(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None and session.info.get(_HAS_LATE_ENQUEUE):
        session.info[_HAS_LATE_ENQUEUE] = False
        _LOG.warning(
            "a job or an event was discarded, because it was enqueued in a SQLAlchemy session after that session's "
            "last commit. Enqueue before the commit, or commit again."
        )
