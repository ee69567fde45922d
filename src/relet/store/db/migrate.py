"""The schema migrations, which are the files `steps/NNNN_name.ENGINE.sql`. They cannot be reverted.

Each step runs once, in one transaction. A step also has a "floor": code that knows only schema versions below the floor
may no longer write to the store. A step adds the new parts of the schema, and obsolete parts are removed a release
later. Old and new code can therefore run side by side across one step.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import NamedTuple

from relet.errors import SchemaMismatch
from relet.store.db.statements import folder

FLOORS = {1: 1, 2: 1, 3: 3, 4: 4, 5: 5, 6: 5, 7: 7, 8: 7} | dict.fromkeys(range(9, 34), 9)
"""Maps each schema version to the oldest version whose code may still write to a store with that schema."""


class SchemaStep(NamedTuple):
    """One forward migration step for one engine."""

    version: int
    name: str
    text: str

    @property
    def floor(self) -> int:
        """The oldest schema version that code must support in order to write to the store after this step."""
        return FLOORS[self.version]


@cache
def steps(engine: str) -> tuple[SchemaStep, ...]:
    """Return all migration steps of an engine, in order."""
    engine_steps: list[SchemaStep] = []
    for file in folder("steps").iterdir():
        number, _, rest = file.name.partition("_")
        name, _, suffix = rest.partition(".")
        if suffix == f"{engine}.sql":
            engine_steps.append(SchemaStep(int(number), name, file.read_text(encoding="utf-8")))
    return tuple(sorted(engine_steps))


def newest(engine: str) -> int:
    """Return the newest schema version that this code supports."""
    return steps(engine)[-1].version


def pending(engine: str, version: int) -> list[SchemaStep]:
    """Return the migration steps that a schema of this version still needs."""
    return [step for step in steps(engine) if step.version > version]


def check(engine: str, version: int, floor: int, url: str) -> None:
    """Raise SchemaMismatch if this code must not write to the store, because its schema is missing, too old
    or too new.
    """
    supported = newest(engine)
    if version == 0:
        raise SchemaMismatch(
            f"Store {url} has none of Relet's tables. Nothing was written. If the store has held jobs before, check the "
            "URL, or restore a backup because its schema has been dropped. Create an empty store with: relet migrate"
        )
    if version < supported:
        raise SchemaMismatch(
            f"Store {url} has schema version {version}; this version of Relet needs {supported}. Nothing was written. "
            "Bring it up to date with: relet migrate"
        )
    if floor > supported:
        raise SchemaMismatch(
            f"Store {url} has schema version {version}, which needs code that knows version {floor} or later; the "
            f"installed Relet only knows {supported}. Nothing was written. Install the newer Relet here."
        )


Report = Callable[[SchemaStep], None]
"""A callback that is called after each migration step has been applied."""
