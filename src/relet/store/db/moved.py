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
"""The table that tracks the move of a store to another database.

The table exists only during a move, and afterwards in the old database.
"""
READ_REFUSAL = f"select refusal from relet.{MOVE_TABLE} where refusal <> ''"

_REFUSAL = re.compile(rf"(?:ConstraintError: )?({STORE_MOVED_PREFIX}.*)")


def raise_if_closed(refusals: Sequence[Row]) -> None:
    """Raise StoreMoved if the store refuses writes because its data is being moved, or was moved, to another database.

    `refusals` is the result of the query `READ_REFUSAL`, which returns the error message in that case.
    """
    if refusals:
        raise StoreMoved(refusals[0][0])


def moved_error(driver_error: BaseException) -> StoreMoved | None:
    """Return a StoreMoved error if `driver_error` means that the store is being moved, or was moved, to another
    database.

    Returns None for any other error.
    """
    while driver_error.__cause__ is not None:  # SQLAlchemy and Django wrap the driver's error.
        driver_error = driver_error.__cause__
    match = _REFUSAL.match(str(driver_error))
    return StoreMoved(match[1]) if match else None
