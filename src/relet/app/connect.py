"""What an app is connected to: its settings, its store, its clock. Nothing is read or opened before it is needed."""

from __future__ import annotations

import getpass
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Self, TypeVar

from relet.app.aio import Threads
from relet.app.rehearsal import said_by_a_test
from relet.runtime.clock import Clock, Ids, SystemClock
from relet.runtime.forksafe import cached_property
from relet.settings import Settings
from relet.store.connections.connectivity import Absence
from relet.store.connections.open_transactions import open_transactions
from relet.store.open import open_store, working_folder
from relet.store.port.store import Store
from relet.store.shared import SharedStore

if TYPE_CHECKING:
    from relet.records.cluster import ClusterHealth

T = TypeVar("T")


class Connects:
    """Settings and store of an app. The store is opened at the first use, in each process anew."""

    patience: Clock
    """What waits are measured by: they take real time, also where the store's clock is a manual one."""

    def __init__(self, url: str | None, settings: Settings | None, clock: Clock | None, ids: Ids | None) -> None:
        open_transactions()  # forks are heard of before any thread uses the app
        self._url = url
        self._is_of_test: bool = (url is not None or settings is not None) and said_by_a_test(url or settings)
        """Where its store is was said by a test."""
        self._found_url = ""
        """Where it is if no test says anything."""
        self._settings = settings
        self._folder: Path | None = None
        """Where the settings were read: a task that goes elsewhere must not take the store along."""
        if clock is not None:
            self.clock = clock
        if ids is not None:
            self.ids = ids
        self.shared = self._sharing()
        self.threads = Threads()
        self.patience = SystemClock()
        self._absence = Absence(self.patience)
        weakref.finalize(self, _let_go, self.shared, self.threads)

    @property
    def settings(self) -> Settings:
        """All settings, read at first use. Raises SettingsError."""
        found = self._settings
        if found is None:
            with open_transactions().opening():  # reading imports, and no fork may come in between
                found = self._settings = self._load_settings()
                self._found_url = "" if self._is_of_test else found.url
                self._folder = working_folder()
                self._changed(found)
        return found

    @settings.setter
    def settings(self, settings: Settings) -> None:
        """Work by these from now on. A store that is open is closed, and opened anew when it is needed."""
        self.shared.close()
        self._settings, self._folder = settings, working_folder()
        self._is_of_test = settings.url != self._found_url and said_by_a_test(settings)
        self._changed(settings)

    def _load_settings(self) -> Settings:
        return Settings.load(code={"url": self._url})

    def _sharing(self) -> SharedStore:
        """A connection for all threads, which does not keep the app alive."""
        me = weakref.ref(self)
        return SharedStore(_opener(weakref.WeakMethod(self.open_store)), lambda: _there(me()).url)

    def _changed(self, settings: Settings) -> None:
        """Settings were read, or replaced."""

    @property
    def url(self) -> str:
        """The store's URL, including any password."""
        return self.settings.url

    def open_store(self) -> Store:
        """A new connection to the store, for the caller alone: one thread of a worker, say."""
        settings = self.settings
        self._folder = self._folder or working_folder()
        return open_store(settings.url, self.clock, self._absence, self._folder, settings.keys)

    def cluster_health(self) -> ClusterHealth:
        """Return which cluster nodes answer, which is the leader, and how many more may fail. It also works when no node
        answers."""
        from relet.operations.cluster import health_at

        return health_at(self.settings.url)

    def open(self) -> Self:
        """Open the store now instead of at first use. This creates a SQLite file, or checks PostgreSQL. Raises StoreError."""
        with self.shared.use():
            return self

    def close(self) -> None:
        """Close the app's connections and threads. The next use opens them again."""
        self.shared.close()
        self.threads.close()

    def __enter__(self) -> Self:
        return self.open()

    def __exit__(self, *_error: object) -> None:
        self.close()

    @cached_property
    def clock(self) -> Clock:
        """The clock of this app: the system's, unless a test gave another."""
        return SystemClock()

    @cached_property
    def ids(self) -> Ids:
        """The generator of job ids."""
        return Ids(self.clock)

    def who(self, by: str) -> str:
        """The name under which a person acts: the given one, or that of the process's user."""
        return by or self._user

    @cached_property
    def _user(self) -> str:
        try:
            return getpass.getuser()
        except (KeyError, OSError, ImportError):
            return "unknown"


def _opener(method: weakref.WeakMethod[Callable[[], Store]]) -> Callable[[], Store]:
    """Opens the store of an app without keeping the app alive."""

    def open_store() -> Store:
        return _there(method())()

    return open_store


def _there(found: T | None) -> T:
    assert found is not None, "only the app itself uses its shared store, so while that is used, the app is there"
    return found


def _let_go(shared: SharedStore, threads: Threads) -> None:
    """An app that nobody closed. A thread that is still at it must not keep the process from ending."""
    shared.close(patience=1.0)
    threads.close(wait=False)
