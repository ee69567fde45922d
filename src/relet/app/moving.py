"""An app whose jobs are kept elsewhere for a while: under test."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager

from relet.app.connect import Connects
from relet.app.rehearsal import (
    ADVICE,
    Rehearsal,
    RehearsedStore,
    empty_with_django,
    forget,
    is_of_program,
    is_on_stack,
    is_running,
)
from relet.runtime.clock import Clock, Ids
from relet.runtime.events import logger
from relet.settings import Settings
from relet.store.foreign.django import open_atomic
from relet.store.foreign.place import StorePlace
from relet.store.foreign.rollbacks import when_rolled_back
from relet.store.port.records import Enqueued
from relet.store.port.store import Store
from relet.store.shared import SharedStore


class Moves(Connects):
    """By a test that says so (`relet.testing`), or by itself, for tests that say nothing."""

    def __init__(self, url: str | None, settings: Settings | None, clock: Clock | None, ids: Ids | None) -> None:
        super().__init__(url, settings, clock, ids)
        self._moved = False
        self._program_url = ""
        """Of an app that was moved: where it keeps its jobs otherwise."""
        self._rehearsal = Rehearsal()

    def open_store(self) -> Store:
        if not self._moved and (is_running() or is_on_stack()):
            self.rehearse()
        return super().open_store()

    def rehearse(self) -> None:
        """A test runs that has not said where jobs go: from now on they are in memory, and not where the program keeps them."""
        with self._rehearsal.lock.here():
            settings = self.settings
            if self._moved or self._is_of_test or not is_of_program(settings.url, settings.source("url")):
                return
            if ":memory:" not in settings.url:
                logger("testing").warning(ADVICE.format(url=settings.shown_url))
            url = f"sqlite:///:memory:?name=rehearsal-{Ids().session().hex()}"
            moved = self.moved(url, self.clock, mocks=False)
            self._rehearsal.stack.enter_context(moved)
            kept = self.open_store()  # what is in memory is gone with its last connection
            self._rehearsal.stack.callback(kept.close)
            self._rehearsal.stack.callback(empty_with_django(kept))
            self.shared = RehearsedStore(self.open_store, lambda: self.url, self._perform)

    def _perform(self) -> SharedStore:
        """The tests are over: jobs go where the program keeps them."""
        with self._rehearsal.lock.here():
            self._rehearsal.stack.close()
            return self.shared

    @contextmanager
    def moved(self, url: str, clock: Clock, *, mocks: bool = True) -> Generator[None]:
        """Within this block the app keeps its jobs elsewhere, under another clock: for tests.

        With `mocks`, they are on unless settings say something about them.

        Transactions are passed over, but for that of a running job (`ctx.transaction()`), and Django's, with which jobs go.
        """
        settings, its_clock, ids, shared = self.settings, self.clock, self.ids, self.shared
        before = self._moved, self._program_url, self._is_of_test, self._folder
        self._program_url = self._program_url or settings.url
        self.shared = self._sharing()
        self.clock, self.ids, self._moved = clock, Ids(clock), True
        turned_on = {"mock": "1"} if mocks and settings.source("mock") == "default" else {}
        self.settings = settings.override({"url": url, **turned_on})
        try:
            yield
        finally:
            self.shared.close()
            self.shared, self.clock, self.ids = shared, its_clock, ids
            self._moved, self._program_url, self._is_of_test, self._folder = before
            self._settings = settings
            self._changed(settings)

    def follow(self, answers: Sequence[Enqueued]) -> None:
        """In a test, jobs go with Django's transaction as in the program, though they are in another store."""
        connection = open_atomic(lambda: StorePlace(self._program_url), in_test=True)
        if connection is not None:
            shared, made = self.shared, [job_id for job_id, created in answers if created]

            def undo() -> None:
                if shared is self.shared:  # else that store is gone
                    with shared.use() as store:
                        forget(store, made)

            when_rolled_back(connection, undo)
