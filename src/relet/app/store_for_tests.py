"""The store that a test uses in place of the program's, and what it does around each write.

A test's jobs are in a database of their own, so they cannot join the caller's transaction. `TestStore` imitates that
transaction, by deleting the jobs at its rollback.
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Protocol, cast

from relet.app.under_test import remove_rolled_back_jobs
from relet.runtime.forksafe import ProcessLock
from relet.settings.real_store import is_test_running
from relet.store.external_tx.application import atomic_transaction
from relet.store.external_tx.django import (
    OrmConnections,
    find_django_transaction,
    has_orm_transaction,
    open_atomic_block,
)
from relet.store.external_tx.location import StoreLocation
from relet.store.external_tx.rollbacks import Undo, when_rolled_back
from relet.store.external_tx.transactions import kind_of
from relet.store.port.values import Enqueued
from relet.store.shared import SharedStore

_IS_INLINE_RUN_HELD = ContextVar("relet_inline_run_held", default=False)


class _App(Protocol):
    _shared_store: SharedStore
    _store_chosen_by_test: bool
    _uses_override_store: bool

    def _switch_to_test_store(self) -> None: ...
    def _delete_on_rollback(self, answers: Sequence[Enqueued]) -> None: ...
    def _implicit_transaction(self) -> object | None: ...


class TestStore:
    """One app's test store. Outside of tests it is inactive, and its methods do nothing."""

    def __init__(self, app: object) -> None:
        self._app_ref = weakref.ref(app)
        self.url = ""
        """The URL to which the app is switched, or "" if it is not."""
        self.program_url = ""
        """The URL of the program's real store while the app is switched."""
        self.pins: set[object] = set()
        """The running workers that keep the app on its store, even if one of their tasks runs tests."""
        self.lock = ProcessLock()
        self._kept_ids: set[bytes] = set()
        self.resources = ExitStack()
        """Keeps the in-memory database open until the tests have finished."""
        self.when_enqueued: Callable[[], object] | None = None
        """Under `app.inline()`, the function that runs all due jobs."""
        self.idle_since: Callable[[], int] | None = None
        """Under the test harness, returns the real, steady time at which anything last ran jobs."""

    @property
    def _app(self) -> _App:
        return cast("_App", self._app_ref())

    @property
    def is_active(self) -> bool:
        return bool(self.url)

    @property
    def may_activate(self) -> bool:
        """Whether the app may switch to a test store by itself."""
        return not (self.url or self.pins or self._app._store_chosen_by_test)

    def before_write(self) -> None:
        """Switch the app away from the program's store if a test is running."""
        if not self.url and is_test_running():
            self._app._switch_to_test_store()

    def after_write(self, answers: list[Enqueued]) -> list[Enqueued]:
        """Let new jobs follow Django's rollback, and run them under `app.inline()`. Return `answers`."""
        if self.url and answers:
            self._app._delete_on_rollback(answers)
        if self.when_enqueued is not None and not _IS_INLINE_RUN_HELD.get():
            self.run_inline()
        return answers

    def run_inline(self) -> bool:
        """Run the new jobs now. Return False outside of `app.inline()`, or if the jobs await a commit."""
        if self.when_enqueued is None or self._app._shared_store.transaction is not None or atomic_transaction():
            return False
        self.when_enqueued()
        return True

    @contextmanager
    def holding_inline_run(self) -> Generator[None]:
        """Keep the jobs that this block enqueues from running, until the caller calls `run_inline`."""
        token = _IS_INLINE_RUN_HELD.set(True)
        try:
            yield
        finally:
            _IS_INLINE_RUN_HELD.reset(token)

    async def has_orm_transaction(self, known: OrmConnections, find_outbox: Callable[[], object] | None) -> bool:
        """Return whether async code has a Django transaction open that an enqueue would join in production."""
        location = StoreLocation(self.program_url)
        return await has_orm_transaction(location, known, in_test=True, anywhere=True, find_outbox=find_outbox)

    def follow_django_rollback(self, answers: Sequence[Enqueued]) -> None:
        """Delete these new jobs at the rollback of the Django transaction that they would have waited for in production."""
        connection = self._app._implicit_transaction() or find_django_transaction(
            lambda: StoreLocation(self.program_url), in_test=True
        )
        if connection is None and (alias := open_atomic_block()) is not None:
            connection = sys.modules["django.db"].connections[alias]
        if connection is not None:
            when_rolled_back(connection, self._undo_of(answers))

    def keep_despite_rollback(self, answers: Sequence[Enqueued]) -> None:
        """Exempt the jobs of an enqueue with `tx=False` from `follow_django_rollback`."""
        if self.url:
            self._kept_ids.update(job_id for job_id, created in answers if created)

    def follow_rollback(self, tx: object, answers: Sequence[Enqueued]) -> None:
        """Delete these new jobs at the rollback of `tx`, if that is a transaction of SQLAlchemy."""
        if self._app._uses_override_store and kind_of(tx).startswith("sqlalchemy"):
            from relet.store.external_tx import sqlalchemy_rollbacks

            sqlalchemy_rollbacks.when_rolled_back(tx, self._undo_of(answers))
            # The session of an atomic task commits only to a savepoint.
            if (atomic := atomic_transaction()) is not None and kind_of(atomic.connection) == "sqlalchemy":
                sqlalchemy_rollbacks.when_rolled_back(atomic.connection, self._undo_of(answers))

    def _undo_of(self, answers: Sequence[Enqueued]) -> Undo:
        app = self._app
        shared = app._shared_store
        created_ids = [job_id for job_id, created in answers if created]

        def undo() -> None:
            if shared is app._shared_store:  # Otherwise the test's database is already closed.
                with shared.use() as store:
                    remove_rolled_back_jobs(store, [each for each in created_ids if each not in self._kept_ids])

        return undo
