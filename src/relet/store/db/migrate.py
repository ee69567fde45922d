"""The schema migrations, which are the files `migrations/NNNN_name.ENGINE.sql`. They cannot be reverted.

Each migration runs once, in one transaction. It also sets the store's "floor": code that was built for a schema version
below the floor may no longer write.

Old and new code can run side by side during an upgrade, because obsolete parts of the schema are removed only a release
later.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import NamedTuple

from relet.errors import SchemaMismatch
from relet.store.db.statements import folder

FLOORS = {1: 1, 2: 1, 3: 3, 4: 4, 5: 5, 6: 5, 7: 7, 8: 7} | dict.fromkeys(range(9, 50), 9)
"""Says how old a program may be and still write to a store.

For example, `6: 5` means that a store with schema version 6 accepts writes from code built for version 5 or later.
"""


class SchemaStep(NamedTuple):
    """One forward migration step for one engine."""

    version: int
    name: str
    text: str

    @property
    def floor(self) -> int:
        """The minimum schema version that a Relet release must support in order to write after this migration."""
        return FLOORS[self.version]


@cache
def steps(engine: str) -> tuple[SchemaStep, ...]:
    """Return all migration steps of an engine, in order."""
    engine_steps: list[SchemaStep] = []
    for file in folder("migrations").iterdir():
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
            f"Store {url} has none of Relet's tables. Nothing was written. Create them with: relet migrate. If the "
            "store has held jobs before, check the URL instead. If the URL is correct, its schema has been dropped, so "
            "restore a backup."
        )
    if version < supported:
        raise SchemaMismatch(
            f"Store {url} has schema version {version}; this version of Relet needs {supported}. Nothing was written. "
            "Bring it up to date with: relet migrate"
        )
    if floor > supported:
        raise SchemaMismatch(
            f"Store {url} has schema version {version}, which is too new. The installed Relet only knows schemas up to "
            f"version {supported}. Nothing was written. Install the newer Relet on this machine. It must support "
            f"schema version {floor} or later."
        )


Report = Callable[[SchemaStep], None]
"""A callback that is called after each migration step has been applied."""
