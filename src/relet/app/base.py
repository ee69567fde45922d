"""What all that is steered has alike: what it needs of its app, and how tasks and moments are said."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, ClassVar, Generic, TypeVar

from relet.app.handles import Reader
from relet.app.task import AnyTask, Task
from relet.errors import UsageError
from relet.job.duration import Duration, to_us
from relet.job.moment import to_at
from relet.store.port.store import Store

H = TypeVar("H", bound="Handle")
PAGE = 500
"""Things that are read at once, where all are gone through."""


Steered = Reader
"""An app that somebody steers."""


class Subject:
    """An attribute of the app, such as `app.queues`."""

    def __init__(self, app: Steered) -> None:
        self._app = app


class Handle:
    """One thing by its name, such as `app.queues["mail"]`. Making it reads nothing."""

    _noun: ClassVar[str]

    def __init__(self, app: Steered, name: str) -> None:
        self._app = app
        self.name = name

    def __repr__(self) -> str:
        return f"<{self._noun} {self.name}>"


class Handles(Subject, Generic[H]):
    """A subject whose things have names: iterate over their handles, or get one by name."""

    _handle: type[H]

    def __getitem__(self, name: str) -> H:
        """The handle of this name. Reads nothing yet."""
        return self._handle(self._app, name)

    def __iter__(self) -> Iterator[H]:
        return (self[one.name] for one in self.list())

    @abstractmethod
    def list(self) -> Sequence[Any]: ...


def task_name_of(task: AnyTask | str | None) -> str | None:
    """A task or its name."""
    return task.name if isinstance(task, Task) else task


def refuse_slips(verb: str, query: Mapping[str, object]) -> None:
    """Raise UsageError for a condition that names nothing: a variable that is None, or an empty text, must not mean
    everything."""
    for name, value in query.items():
        if value is None or value == "":
            raise UsageError(
                f"{verb}: {name}={value!r} names nothing, and without it more would be meant. Nothing was done. Leave it out, or "
                "say which."
            )


def moment_of(store: Store, when: datetime | Duration | None, name: str) -> int | None:
    """A moment, or a duration before now, as wall time."""
    if when is None:
        return None
    return to_at(when, name=name) if isinstance(when, datetime) else store.now() - to_us(when, name=name)
