"""Recognize a store that `relet move` has closed. The package `store/move/` does the closing."""

from __future__ import annotations

import re
from collections.abc import Sequence

from relet.errors import StoreMoved
from relet.store.db.db_connection import Row

MOVE_TABLE = "store_move"
"""The table that records a move. It exists only while a move is in progress, and in the store that a move has left."""
READ_REFUSAL = f"select refusal from relet.{MOVE_TABLE} where refusal <> ''"
REFUSAL_PREFIX = "This store was closed by relet move"

_REFUSAL = re.compile(rf"(?:ConstraintError: )?({REFUSAL_PREFIX}.*)")


def raise_if_closed(refusals: Sequence[Row]) -> None:
    """Raise StoreMoved if the query `READ_REFUSAL` has returned a row."""
    if refusals:
        raise StoreMoved(refusals[0][0])


def moved_error(driver_error: BaseException) -> StoreMoved | None:
    """Return the error to raise if the triggers of a closed store have refused a write, and otherwise None."""
    while driver_error.__cause__ is not None:  # SQLAlchemy and Django wrap the driver's error.
        driver_error = driver_error.__cause__
    match = _REFUSAL.match(str(driver_error))
    return StoreMoved(match[1]) if match else None
