"""Creates a migrated SQLite database once in each process and then copies it, which is much faster than migrating."""

from functools import cache
from pathlib import Path
from typing import Any

from relet.clock import ManualClock
from relet.store.open import open_store
from relet.store.sqlite.migrate import template_database

BEGINNING = 1_700_000_000_000_000
"""The time at which the manual clocks of tests start."""

_WAL = b"\x02\x02"
"""The header bytes of a file in WAL mode (sqlite.org/fileformat2.html).

Writing them saves switching the mode of each copy.
"""


@cache
def made() -> Any:
    """Return the migrated template database, which is in memory."""
    store: Any = open_store("sqlite:///:memory:", clock=ManualClock(BEGINNING))
    return store._db.driver.raw


def put_database(path: Path) -> None:
    """Copy the template database to a file."""
    path.write_bytes(b"".join((template_database()[:18], _WAL, memoryview(template_database())[20:])))
