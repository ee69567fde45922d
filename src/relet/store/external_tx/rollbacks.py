"""In tests, remove enqueued jobs again when the surrounding Django transaction rolls back.

A test's store is separate from Django's database, so the rollback does not remove them by itself. Django has no signal
for a rollback, so this module wraps the methods of each connection involved.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

Undo = Callable[[], object]


class UndoableWrite(msgspec.Struct, frozen=True):
    """A write to the test's store that must be reversed if Django rolls back.

    `undo` reverses the write. `savepoints` holds the Django savepoints that were open during the write.
    """

    savepoints: frozenset[str | None]
    undo: Undo


class RollbackHooks:
    """In tests, removes the jobs that were enqueued inside a Django transaction if that transaction rolls back.

    Each instance watches one Django connection, and lives as long as that connection.
    """

    def __init__(self, connection: Any) -> None:
        self._written: list[UndoableWrite] = []
        roll_back_to = connection.savepoint_rollback
        roll_back = connection.rollback
        commit = connection.commit
        close = connection.close

        def savepoint_rollback(savepoint: str) -> None:
            roll_back_to(savepoint)
            self._undo(savepoint)

        def rollback() -> None:
            roll_back()
            self._undo()

        def committed() -> None:
            commit()
            self._written.clear()

        def closed() -> None:
            close()
            self._undo()

        connection.savepoint_rollback = savepoint_rollback
        connection.rollback = rollback
        connection.commit = committed
        connection.close = closed

    def _undo(self, savepoint: str | None = None) -> None:
        """Undo the writes made since the savepoint, newest first. Without a savepoint, undo all of them."""
        rolled_back = [write for write in self._written if savepoint is None or savepoint in write.savepoints]
        self._written = [write for write in self._written if write not in rolled_back]
        for write in reversed(rolled_back):
            write.undo()

    def add(self, savepoints: frozenset[str | None], undo: Undo) -> None:
        """Register a cleanup callback that runs if the transaction or one of these savepoints is rolled back."""
        self._written.append(UndoableWrite(savepoints, undo))


def when_rolled_back(connection: Any, undo: Undo) -> None:
    """Call `undo` if the current transaction or savepoint of this Django connection is rolled back, but not if it
    commits.
    """
    hooks = connection.__dict__.get("relet_rollbacks")
    if hooks is None:
        hooks = connection.relet_rollbacks = RollbackHooks(connection)
    hooks.add(frozenset(connection.savepoint_ids), undo)
