"""An operation: one thing that can be asked or done, said once. Python, the command line, the HTTP API and pages are doors to it.

An operation that changes something is an act. Whoever does it, through whichever door, does it by `relet.operations.perform`,
which refuses who may not, and writes down who did what.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Mapping
from contextlib import ExitStack, suppress
from functools import cache
from typing import TYPE_CHECKING, Annotated, Any, Generic, Protocol, TypeVar, get_type_hints
from uuid import UUID

import msgspec

from relet.errors import NotFound
from relet.operations.visitor import Role, Visitor
from relet.store.port.page import LONGEST_PAGE

if TYPE_CHECKING:
    from relet.job.breaker import Breaker
    from relet.runtime.clock import Clock
    from relet.runtime.clock import Ids as IdSource
    from relet.settings import Settings
    from relet.store.port.store import Store
    from relet.store.shared import SharedStore

T = TypeVar("T")
R_co = TypeVar("R_co", covariant=True)

PageSize = Annotated[int, msgspec.Meta(ge=1, le=LONGEST_PAGE)]
Id = Annotated[str, msgspec.Meta(max_length=36)]
Ids = Annotated[list[Id], msgspec.Meta(max_length=500)]
Name = Annotated[str, msgspec.Meta(min_length=1, max_length=255)]
Note = Annotated[str, msgspec.Meta(max_length=1_000_000)]
"""What somebody says about it. A program may hand on the whole text of an error."""

_PLACE = re.compile(r"\{(\w+)\}")


class Input(msgspec.Struct, forbid_unknown_fields=True):
    """What an operation takes. Over HTTP it comes from the path, the query and the body together."""


class EnqueuedHandle(Protocol):
    """What is known of a job that was just enqueued."""

    @property
    def id(self) -> UUID:
        """Its id, or that of the job which stands for it."""
        ...

    @property
    def created(self) -> bool:
        """False: another job stands for it."""
        ...


class Host(Protocol):
    """What operations need of the app, or of what stands for one where no code is loaded."""

    @property
    def shared(self) -> SharedStore:
        """The store."""
        ...

    @property
    def settings(self) -> Settings:
        """What was set."""
        ...

    @property
    def clock(self) -> Clock:
        """The time of the store."""
        ...

    @property
    def ids(self) -> IdSource:
        """Where ids come from."""
        ...

    @property
    def tasks(self) -> Mapping[str, Any]:
        """The tasks that are known here, by name."""
        ...

    @property
    def enqueue_by_name(self) -> Callable[..., EnqueuedHandle]:
        """Enqueue a task whose code may be elsewhere: see `App.enqueue_by_name`."""
        ...

    @property
    def breakers_of_code(self) -> Mapping[str, Breaker]:
        """The circuit breakers that are declared here, by name."""
        ...


class Trace(msgspec.Struct):
    """What the audit log is told beside who and what."""

    done: int | None = None
    """How many things were changed."""
    was: Any = None
    became: Any = None


class Invocation(msgspec.Struct):
    """One use of an operation."""

    app: Host
    store: Store
    visitor: Visitor
    job_id: bytes
    """The id for a job that this call makes: the same one, if the request is repeated under its key."""
    patience_us: int | None = None
    """How long an act on many things may take before it says that there are more of them; None: until all is done."""
    trace: Trace = msgspec.field(default_factory=Trace)
    held: ExitStack | None = None
    """What lets go of a connection that other threads wait for."""
    each: Callable[[Any], object] | None = None
    """Hears at once what became of each thing, where many are changed; with `dry_run`, of each that would be."""
    agreed: Container[str] | None = None
    """The ids to which somebody has said yes: an act on many things changes no others."""
    loaded: Callable[[], Mapping[str, Any]] | None = None
    """Given where `app.tasks` may import code."""

    @property
    def loaded_tasks(self) -> Mapping[str, Any]:
        """The tasks that are known without importing anything more."""
        return self.app.tasks if self.loaded is None else self.loaded()

    @property
    def by(self) -> str:
        """In whose name something is changed."""
        return self.visitor.name

    def let_others_in(self) -> None:
        """Between two transactions of an act on many things: whoever waits for the same connection goes first."""
        if self.held is not None:
            self.held.close()
            self.store = self.held.enter_context(self.app.shared.use())

    def change(self, found: Callable[[], T], act: Callable[[], object]) -> T:
        """Do it; returns how its subject is then. The audit log is told that, and how it was, if it was there. An act that says
        False has changed nothing."""
        with suppress(NotFound):
            self.trace.was = found()
        return self._done(found, act)

    def steer(self, found: Callable[[], T], act: Callable[[], object]) -> T:
        """The same with what has to be there: if it is not, nothing is done, and NotFound is raised."""
        self.trace.was = found()
        return self._done(found, act)

    def _done(self, found: Callable[[], T], act: Callable[[], object]) -> T:
        self.trace.done = int(act() is not False)
        became = self.trace.became = found()
        return became

    def remove(self, found: Callable[[], T], act: Callable[[], object]) -> T:
        """Remove something; returns how it was before, which the audit log is told."""
        was = found()
        self.trace.was = was
        self.trace.done = int(act() is not False)
        return was


class Operation(msgspec.Struct, Generic[R_co], frozen=True):
    """One thing that can be asked or done. Its first sentence for people is that of its function's docstring."""

    name: str
    """`noun.verb`: what tokens are scoped by, and what the audit log says."""
    method: str
    path: str
    """Below the root of the API; `{name}` is a field of what it takes."""
    role: Role
    run: Callable[[Invocation, Any], R_co]
    status: int = 200
    repeatable: bool = False
    """Done again under the same id for its job, it is done once."""
    shared: bool = False
    """Its answer takes some time to make, and is the same for all who may ask: it may be a second old."""

    @property
    def takes(self) -> type[Input]:
        """The type of what it takes."""
        return next(kind for name, kind in _hints(self.run).items() if name not in ("call", "return"))

    @property
    def gives(self) -> Any:
        """The type of what it answers."""
        return _hints(self.run)["return"]

    @property
    def changes(self) -> bool:
        """Whether it is an act."""
        return self.method != "GET"

    @property
    def noun(self) -> str:
        """What it is about: jobs, queues, …"""
        return self.name.partition(".")[0]

    @property
    def places(self) -> tuple[str, ...]:
        """The fields that stand in its path."""
        return tuple(_PLACE.findall(self.path))

    @property
    def words(self) -> str:
        """Its whole docstring."""
        return (self.run.__doc__ or "").strip()

    def subject(self, given: Input) -> str:
        """What an act is done to, for the audit log: the first field of its path, or the id if it is given exactly one."""
        if self.places:
            return str(getattr(given, self.places[0]))
        ids = getattr(given, "ids", None) or ()
        return ids[0] if len(ids) == 1 else ""


AnyOperation = Operation[Any]


def query(
    name: str, path: str, *, role: Role = Role.VIEWER, shared: bool = False
) -> Callable[[Callable[[Invocation, Any], T]], Operation[T]]:
    """Make an operation that only reads of a function: `GET` of this path."""
    return lambda run: Operation(name, "GET", path, role, run, shared=shared)


def act(
    name: str,
    path: str,
    *,
    method: str = "POST",
    role: Role = Role.OPERATOR,
    status: int = 200,
    repeatable: bool = False,
) -> Callable[[Callable[[Invocation, Any], T]], Operation[T]]:
    """Make an operation that changes something of a function."""
    return lambda run: Operation(name, method, path, role, run, status, repeatable)


@cache
def _hints(run: Callable[[Invocation, Any], Any]) -> dict[str, Any]:
    """What a function takes and gives; evaluated once."""
    return get_type_hints(run)
