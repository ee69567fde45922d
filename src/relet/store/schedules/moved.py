"""Give the waiting runs of a routine its new task name, after its function has moved to another module.

No worker could start a run with the old name, and that run would keep all later runs from starting.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from relet.errors import UsageError
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Tx
from relet.store.port.isolation import Selection
from relet.store.port.values import RenamedRuns
from relet.store.schedules.deployed import DeployedCode
from relet.store.schedules.reading import definition_of


class MovedRoutineMethods(StoreMethods):
    """The store method for routines whose task name has changed."""

    def rename_waiting_runs(self, limit: int) -> RenamedRuns:
        """Give up to `limit` waiting runs their routine's new task name, if the live workers know only that name."""
        with self._db.read() as tx:
            outdated, stranded = _find_outdated_runs(tx)
        renamed = sum(self._write_batch("runs of moved routines", partial(_rename, stranded), limit)) if stranded else 0
        return RenamedRuns(renamed, outdated - renamed)


def _find_outdated_runs(tx: Tx) -> tuple[int, list[tuple[bytes, str]]]:
    """Count the runs with an old task name, and list (job id, new name) for those that need the new one to start."""
    code = DeployedCode(tx)
    outdated = 0
    stranded: list[tuple[bytes, str]] = []
    for job_id, task, queue, definition, is_running in tx.all("firing_before_change"):
        # Workers of a newer version take care of the routines that only they can read.
        with suppress(UsageError):
            new_task = definition_of(definition).task
            outdated += task != new_task
            if not is_running and code.knows(new_task, queue) and not code.knows(task, queue):
                stranded.append((job_id, new_task))
    return outdated, stranded


def _rename(runs: list[tuple[bytes, str]], tx: Tx, selection: Selection) -> int:
    renamed = 0
    for job_id, task in selection.take(runs, "job"):
        # The state row goes first, because its lock keeps the job from being claimed in between.
        statements = ("rename_waiting", "rename_scheduled", "rename_ready")
        if any(tx.run(statement, job_id=job_id, task=task) for statement in statements):
            renamed += tx.run("rename_job", job_id=job_id, task=task)
    return renamed
