"""The store methods for operators.

This module implements saved searches and the history of app releases. The other methods come from other modules.
"""

from __future__ import annotations

from functools import partial

from relet.formats.textsafe import storable
from relet.rules.limits.customer import PARKED_US
from relet.runtime.clock import DAY
from relet.store.db.contention import BatchWork, one_statement
from relet.store.jobs.bulk import BulkMethods, BulkReading, prune_bulk_actions
from relet.store.jobs.holds import HoldMethods, HoldReading
from relet.store.jobs.undoing import UndoMethods
from relet.store.port.problems import ReadyJob
from relet.store.relational.causes import CauseMethods, CauseReading

KEEP_CAUSES_US = 90 * DAY


class AdminMethods(BulkMethods, UndoMethods, HoldMethods, CauseMethods):
    """Store methods that change bulk actions, customer pauses and throttles, failure groups, saved searches and
    releases.
    """

    def save_view(self, name: str, query: str, by: str) -> None:
        """Save a search query under a name (a "view"), replacing any view of that name."""
        self._write_one("view_put", key=storable(name), query=storable(query), by=storable(by))

    def delete_view(self, name: str) -> bool:
        """Delete a saved search query (a "view"). Returns False if it does not exist."""
        return self._write_one("view_delete", key=storable(name)) > 0

    def mark_release(self, name: str) -> None:
        """Record the time at which the first worker with this version of the app started. Later calls change nothing."""
        with self._db.write() as tx:
            tx.run("deployment_put", key=storable(name))

    def prune_admin(self, older_us: int, limit: int) -> bool:
        """Delete old administrative records. Return True if there may be more to delete.

        These records are:
        - bulk actions that finished more than `older_us` ago
        - pauses and throttles of customers
        - the history of groups of similar failures
        """
        pieces: dict[str, BatchWork[int]] = {
            "old customer holds": one_statement("hold_prune", older_us=PARKED_US),
            "old causes": one_statement("cause_prune", older_us=KEEP_CAUSES_US),
            "old bulk actions": partial(prune_bulk_actions, older_us, limit),
        }
        return self._write_independent("prune operating", pieces, 1)["old bulk actions"] > 0


class AdminReading(BulkReading, HoldReading, CauseReading):
    """Read-only queries for bulk actions, customer pauses and throttles, failure groups, saved searches and releases."""

    def views(self) -> list[tuple[str, str, str]]:
        """Return (name, query, author) of each saved search query, sorted by name."""
        return self._read_rows("view_rows")

    def releases(self, since_at: int) -> list[tuple[str, int]]:
        """Return the versions of the app that were deployed since `since_at`, oldest first.

        Each item has the version's name and the time at which its first worker started.
        """
        return self._read_rows("deployment_rows", since_at=since_at)

    def unfinished_tasks(self, cap: int) -> set[str]:
        """Return the tasks of the unfinished jobs, among at most `cap` jobs in each state."""
        return {task for (task,) in self._read_rows("unfinished_tasks", cap=cap)}

    def queue_head(self, queue: str, limit: int) -> list[ReadyJob]:
        """Return the first ready jobs of a queue.

        This is used to find jobs that no worker is able to run, because such jobs pile up at the front of their queue.
        """
        return [ReadyJob(*row) for row in self._read_rows("queue_head", queue=queue, limit=limit)]
