"""Detect a store that refuses writes because `relet move` is moving, or has moved, its data to another database.

The move itself is implemented in the package `store/move/`.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from relet.errors import StoreMoved
from relet.job.stored_texts import STORE_MOVED_PREFIX
from relet.store.db.db_connection import Row

MOVE_TABLE = "store_move"
"""The table that tracks a move. It exists only during the move, and afterwards in the old database."""
READ_REFUSAL = f"select refusal from relet.{MOVE_TABLE} where refusal <> ''"

_REFUSAL = re.compile(rf"(?:ConstraintError: )?({STORE_MOVED_PREFIX}.*)")


def raise_if_closed(refusals: Sequence[Row]) -> None:
    """Raise StoreMoved if `refusals`, the result of the query `READ_REFUSAL`, contains an error message."""
    if refusals:
        raise StoreMoved(refusals[0][0])


def moved_error(driver_error: BaseException) -> StoreMoved | None:
    """Return a StoreMoved error if `driver_error` was caused by a move, or None for any other error."""
    while driver_error.__cause__ is not None:  # SQLAlchemy and Django wrap the driver's error.
        driver_error = driver_error.__cause__
    match = _REFUSAL.match(str(driver_error))
    return StoreMoved(match[1]) if match else None
