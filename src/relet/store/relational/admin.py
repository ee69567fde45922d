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
    """The SQL implementation of `relet.store.port.admin.AdminPort`."""

    def save_view(self, name: str, query: str, by: str) -> None:
        self._write_one("view_put", key=storable(name), query=storable(query), by=storable(by))

    def delete_view(self, name: str) -> bool:
        return self._write_one("view_delete", key=storable(name)) > 0

    def mark_release(self, name: str) -> None:
        with self._db.write() as tx:
            tx.run("deployment_put", key=storable(name))

    def prune_admin(self, older_us: int, limit: int) -> bool:
        pieces: dict[str, BatchWork[int]] = {
            "old customer holds": one_statement("hold_prune", older_us=PARKED_US),
            "old causes": one_statement("cause_prune", older_us=KEEP_CAUSES_US),
            "old bulk actions": partial(prune_bulk_actions, older_us, limit),
        }
        return self._write_independent("prune operating", pieces, 1)["old bulk actions"] > 0


class AdminReading(BulkReading, HoldReading, CauseReading):
    """The SQL implementation of `relet.store.port.admin.AdminInsights`."""

    def views(self) -> list[tuple[str, str, str]]:
        return self._read_rows("view_rows")

    def releases(self, since_at: int) -> list[tuple[str, int]]:
        return self._read_rows("deployment_rows", since_at=since_at)

    def unfinished_tasks(self, cap: int) -> set[str]:
        return {task for (task,) in self._read_rows("unfinished_tasks", cap=cap)}

    def queue_head(self, queue: str, limit: int) -> list[ReadyJob]:
        return [ReadyJob(*row) for row in self._read_rows("queue_head", queue=queue, limit=limit)]
