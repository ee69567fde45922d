"""The base class for race scenarios, and the check that races two operations on a scenario."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

import pytest

from relet.errors import Contended, NotFound, OutcomeUnknown
from relet.store.port.store import Store
from tests.store.beds import Bed, PostgresBed, memory_bed
from tests.store.interleavings.stepping import Interruption, Stepper, attempt, interleave
from tests.store.invariants import check_invariants

MAX_STATEMENTS = 200
MAX_RETRIES = 1_000
REFUSALS = (NotFound,)
"""One operation may delete what the other needs."""


class Scenario(ABC):
    """A database prepared by `build`, with three connections. It is restored before each race."""

    views: tuple[str, ...]
    """Queries for the data to compare. They leave out anything that depends on the order of events."""

    def __init__(self, bed: Bed) -> None:
        if isinstance(bed, PostgresBed):
            bed.rows(f"alter database {bed.name} set deadlock_timeout = '30ms'")
        self.bed = bed
        self.build(bed.open())
        bed.save()
        self.mine, self.theirs, self.third = bed.open(), bed.open(), bed.open()
        for store in (self.mine, self.theirs, self.third):
            store.now()

    @abstractmethod
    def build(self, store: Store) -> None:
        """Create the scenario's initial rows."""

    def settled(self) -> None:  # noqa: B027  most scenarios have no deferred work
        """Finish any deferred work before the rows are compared."""

    def again(self) -> None:
        """Restore the scenario's initial rows and clock."""
        self.bed.restore()

    def picture(self) -> frozenset[Any]:
        """Finish deferred work, then return the rows of all `views`."""
        self.settled()
        return frozenset(row for rows in self.bed.all_rows(self.views) for row in rows)


S = TypeVar("S", bound=Scenario)
Operation = Callable[[S, Store], object]


def scenario_fixture(kind: type[S]) -> Any:
    """Create a fixture that builds the scenario on the module's own PostgreSQL database and on in-memory SQLite."""

    @pytest.fixture(scope="module", params=["postgres", "sqlite"])
    def scene(request: pytest.FixtureRequest) -> Iterator[S]:
        if request.param == "sqlite":
            memory = memory_bed()
            yield kind(memory)
            memory.close()
        else:
            bed = PostgresBed(request.getfixturevalue("pg"))
            yield kind(bed)
            bed.drop()

    return scene


def faults(
    scene: S,
    stepper: Stepper,
    mine: tuple[str, Operation[S]],
    theirs: tuple[str, Operation[S]],
    passing: Collection[str],
) -> list[str]:
    """Run `theirs` before each statement of `mine`, and return a description of each failure.

    A failure is a broken invariant, or a result that neither serial order produces. For operations named in `passing`,
    only the invariants are checked.
    """
    first, second = partial(_act, scene, mine[1]), partial(_act, scene, theirs[1])
    wanted: list[object] = []
    for acts in ((first, second), (second, first)):
        scene.again()
        for act in acts:
            attempt(act, scene.mine, REFUSALS)
        wanted.append(scene.picture())
        check_invariants(scene.bed)
    found: list[str] = []
    for place in range(MAX_STATEMENTS):
        scene.again()
        interruption = Interruption(place, scene.theirs, second)
        if interleave(scene.bed, stepper, scene.mine, first, [interruption], REFUSALS) is None:
            return found
        name = f"{theirs[0]!r} before statement {place} of {mine[0]!r}"
        try:
            check_invariants(scene.bed)
            picture = scene.picture()
            if picture not in wanted:  # The serial results have been checked already.
                check_invariants(scene.bed)
        except AssertionError as error:
            found.append(f"{name}: {error}")
        else:
            if picture not in wanted and not {mine[0], theirs[0]}.intersection(passing):
                found.append(f"{name}: rows match neither serial order: {picture ^ wanted[0]}")  # type: ignore[operator]
    raise AssertionError(f"{mine[0]!r} has too many statements")


def _act(scene: S, operation: Operation[S], store: Store) -> object:
    """Run the operation, and retry it while it raises a retryable error."""
    for _ in range(MAX_RETRIES):
        with suppress(Contended, OutcomeUnknown):
            return operation(scene, store)
    return operation(scene, store)
