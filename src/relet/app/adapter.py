"""The base class of adapters, through which an app runs the tasks of another task library."""

from __future__ import annotations

import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

from relet.job.job import Claim
from relet.records.status import Finding
from relet.settings import Settings

_ADAPTERS: WeakValueDictionary[int, Adapter] = WeakValueDictionary()
"""The adapters of this process. One cannot register with its app, which it may not know until Django is set up."""
_NUMBERS = count()


class AppLocation(NamedTuple):
    """The module and the attribute from which a child process can import an application."""

    module: str
    attribute: str


class Adapter(ABC):
    """Joins the application object of another library to an `App`. That object has it as `relet_adapter`."""

    def __init__(self) -> None:
        self.location: AppLocation | None = None
        _ADAPTERS[next(_NUMBERS)] = self

    @abstractmethod
    def get_app(self) -> Any:
        """Return the `App` that keeps the jobs."""

    @abstractmethod
    def belongs_to(self, app: object) -> bool:
        """Return whether this is the adapter's app, without creating one."""

    @abstractmethod
    def declare_tasks(self) -> None:
        """Import the library's tasks, and declare them in the app."""

    @abstractmethod
    def prepare_worker(self, settings: Settings) -> Settings:
        """Set up a worker's main process, and return its settings with the library's defaults. This may be repeated."""

    @abstractmethod
    def prepare_fork(self) -> None:
        """Set up the state that child processes would inherit from the library's own worker. This may be repeated."""

    @abstractmethod
    def prepare_child(self) -> None:
        """Set up a child process, in the thread that runs its jobs. This may be repeated."""

    @abstractmethod
    def on_dispatch(self, claim: Claim) -> None:
        """Note that the worker hands this job to a child process. This must not raise."""

    @abstractmethod
    def await_child(self, claim: Claim, set_up: Callable[[], None], is_stopped: Callable[[], bool]) -> None:
        """Call `set_up`, which blocks until a new child process is set up.

        The child gets this job only after this method has returned, and never once `is_stopped` returns True.
        """

    @abstractmethod
    def survives_shutdown(self, claim: Claim) -> bool:
        """Return whether this job would run again if its worker interrupted it now."""

    @abstractmethod
    def interrupt(self, claim: Claim) -> bool:
        """In a child process, interrupt this cancelled job in the library's own way, or return False to leave it to Relet."""

    @abstractmethod
    def on_event(self, event: str, /, **fields: object) -> None:
        """Handle an event of the worker, such as the start of its shutdown."""

    @abstractmethod
    def findings(self) -> Iterator[Finding]:
        """Report the features that the application uses and Relet does not support."""


def has_adapters() -> bool:
    """Return whether this process has created an application of another library."""
    return bool(_ADAPTERS)


def is_celery_app(value: object) -> bool:
    """Return whether `value` is a Celery application, without importing Celery or evaluating a lazy proxy."""
    return issubclass(type(value), getattr(sys.modules.get("celery.app.base"), "Celery", ()))


def adapter_of(value: Any) -> Adapter | None:
    """Return the adapter if `value` is another library's application. A lazy proxy is not evaluated."""
    if is_celery_app(value):
        value.loader  # noqa: B018  Celery creates its loader lazily, and Relet's loader adds the adapter
    kind: Any = type(value)  # pyright: ignore[reportUnknownVariableType]  the value may be anything
    return value.relet_adapter if hasattr(kind, "relet_adapter") else None


def load_adapter(application: Any, location: AppLocation | None = None) -> Adapter | None:
    """Return the adapter of an `App` or of another library's application, with its tasks declared."""
    adapter = adapter_of(application)
    app = application if adapter is None else adapter.get_app()
    if app._adapter is None:
        adapter = adapter or next((each for each in reversed([*_ADAPTERS.values()]) if each.belongs_to(app)), None)
        if adapter is not None:
            adapter.location = location
            adapter.declare_tasks()
            app._adapter = adapter
    return app._adapter
