"""What a worker needs from its app, which it cannot import."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from relet.app.tasks.hooks import Around
from relet.maintain.declarations import DeclaringApp
from relet.store.port.store import Store
from relet.work.registry import Registry
from relet.work.relay_thread import RelayApp


class WorkerApp(DeclaringApp, RelayApp, Protocol):
    """The parts of an app that a worker uses."""

    @property
    def tasks(self) -> Registry: ...
    @property
    def _hooks(self) -> Around: ...

    def open_store(self) -> Store:
        """Open a new connection to the store."""
        ...

    def _pin_store(self, worker: object) -> Callable[[], None]:
        """Keep the app on its store until the returned function is called."""
        ...
