"""In tests, remove enqueued jobs again when the surrounding Django transaction rolls back.

A test's store is separate from Django's database, so the rollback does not remove them by itself.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from relet.introspection.django import watch_transactions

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
        watch_transactions(connection, on_commit=self._forget, on_rollback=self._undo)

    def _forget(self) -> None:
        self._written.clear()

    def _undo(self, savepoint: str | None) -> None:
        """Undo the writes made since the savepoint, newest first. Without a savepoint, undo all of them."""
        rolled_back = [write for write in self._written if savepoint is None or savepoint in write.savepoints]
        self._written = [write for write in self._written if write not in rolled_back]
        for write in reversed(rolled_back):
            write.undo()

    def add(self, savepoints: frozenset[str | None], undo: Undo) -> None:
        """Register a cleanup callback that runs if the transaction or one of these savepoints is rolled back."""
        self._written.append(UndoableWrite(savepoints, undo))


def when_rolled_back(connection: Any, undo: Undo) -> None:
    """Call `undo` if the current transaction or savepoint of this Django connection is rolled back."""
    hooks = connection.__dict__.get("relet_rollbacks")
    if hooks is None:
        hooks = connection.relet_rollbacks = RollbackHooks(connection)
    hooks.add(frozenset(connection.savepoint_ids), undo)
