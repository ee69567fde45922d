"""Keep the workers' reports that a flow's code gives a finished step other arguments."""

from __future__ import annotations

import msgspec

from relet.job.flow_changes import ChangedStep
from relet.runtime.clock import DAY
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Tx
from relet.store.jobs.run_locks import read_reports

CHANGED_STEPS = "changed-steps"
"""The key of the reports among the store's expiring values."""
KEEP_US = 3 * DAY


class ChangedStepMethods(StoreMethods):
    """The store method with which a worker reports a changed step."""

    def report_changed_step(self, report: ChangedStep) -> None:
        """Add the report for a step of a task, or replace it. It expires by itself."""
        value = msgspec.json.encode(report).decode()
        with self._db.single_write() as tx:
            tx.run("adapter_value_put", key=CHANGED_STEPS, field=report.subject, value=value, keep_us=KEEP_US)


def read_changed_steps(tx: Tx) -> list[ChangedStep]:
    return read_reports(tx, CHANGED_STEPS, ChangedStep)
