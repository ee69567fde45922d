"""Let a `scoped_session`, such as Flask-SQLAlchemy's `db.session`, stand for the session of the running atomic task.

A scope is what has one session: a thread, an asyncio task or a Flask application context. An entry in the registry would
not be enough, because a task may call `remove()`, or open a scope of its own.
"""

from __future__ import annotations

import asyncio
import sys
from contextlib import suppress
from threading import get_ident
from typing import Any

from sqlalchemy.orm import Session

from relet.contrib.sqlalchemy.task_session import is_failure
from relet.store.external_tx.application import atomic_transaction
from relet.store.external_tx.sqlalchemy_sessions import blocking, is_autobegun
from relet.store.external_tx.sqlalchemy_writes import has_uncommitted_rows


def install_registry(scoped: Any) -> TaskRegistry:
    """Wrap the registry of a scoped session. This may be repeated."""
    if not isinstance(scoped.registry, TaskRegistry):
        scoped.registry = TaskRegistry(scoped.registry)
    return scoped.registry


class TaskRegistry:
    """Returns the task's session in an atomic task. Anywhere else, it leaves everything to SQLAlchemy's registry."""

    def __init__(self, usual: Any) -> None:
        self.usual = usual

    def __call__(self) -> Any:
        scopes = self._task_scopes()
        return scopes.session if scopes and scopes.enter() else self.usual()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.usual, name)

    def has(self) -> bool:
        scopes = self._task_scopes()
        return bool(scopes and scopes.has_current()) or self.usual.has()

    def clear(self) -> None:
        scopes = self._task_scopes()
        if scopes and scopes.has_current():
            scopes.leave()
        else:
            self.usual.clear()

    def current_scope(self) -> object:
        """Return the key of the current scope, or None outside of any."""
        with suppress(RuntimeError, LookupError):
            return getattr(self.usual, "scopefunc", get_ident)()
        return None

    def _task_scopes(self) -> TaskScopes | None:
        scopes: TaskScopes | None = getattr(atomic_transaction(), "scopes", None)
        return scopes if scopes and scopes.registry is self else None


class TaskScopes:
    """The scopes that share the session of one atomic task."""

    def __init__(self, registry: TaskRegistry, session: Any) -> None:
        self.registry = registry
        self.session = session
        self._caller = _thread_and_task()
        self._first = registry.current_scope()
        self._opened: dict[object, BaseException | None] = {}
        """The scopes that the task has opened, each with the exception that was being handled at the time."""

    def has_current(self) -> bool:
        scope = self.registry.current_scope()
        return scope == self._first or scope in self._opened

    def enter(self) -> bool:
        """Return whether the current scope gets the task's session.

        It does not if its rollback could undo another scope's rows. It then has its usual session, which cannot commit.
        """
        if self.has_current():
            return True
        is_concurrent = _thread_and_task() != self._caller
        if is_concurrent or self.registry.usual.has() or has_uncommitted_rows(blocking(self.session)):
            return False
        self._opened[self.registry.current_scope()] = sys.exception()
        return True

    def leave(self) -> None:
        """End a scope that the task has opened, and keep its writes unless an exception has ended it."""
        scope = self.registry.current_scope()
        if scope not in self._opened or not isinstance(self.session, Session):  # An async one cannot be awaited here.
            return
        error = sys.exception()
        if self._opened.pop(scope) is not error and is_failure(error):
            self.session.rollback()
        elif is_autobegun(self.session):
            _commit_without_expiring(self.session)
        if self._first is None and not self._opened:
            self.session.expunge_all()  # No other scope uses these objects.


def _commit_without_expiring(session: Session) -> None:
    """Commit, and leave loaded objects readable outside their scope, as closing the session would."""
    expires = session.expire_on_commit
    session.expire_on_commit = False
    try:
        session.commit()
    finally:
        session.expire_on_commit = expires


def _thread_and_task() -> tuple[int, object]:
    with suppress(RuntimeError):
        return get_ident(), asyncio.current_task()
    return get_ident(), None
