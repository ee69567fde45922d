"""Lend the worker slot of an async flow that cannot be suspended to the child jobs that it waits for.

Without the loan, a worker whose slots are all held by such flows would never start their child jobs. See
`relet.work.claiming.slot_lending` for how the worker uses a lent slot.
"""

from __future__ import annotations

from collections.abc import Iterable

from relet.job.steps import StepRow
from relet.work.runs.run import Run


class SlotLoan:
    """Tracks the jobs and batches to which one run of a flow has lent its slot."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._borrowers: set[bytes] = set()

    def lend_to(self, rows: Iterable[StepRow]) -> None:
        """Lend the slot to the child jobs of these rows, and to no others. Without rows, take the slot back."""
        borrowers = {row.batch_id or row.child_id for row in rows if row.child_id is not None}
        for job_id in borrowers - self._borrowers:
            self._run.wait_for(job_id)
        for job_id in self._borrowers - borrowers:
            self._run.stop_waiting_for(job_id)
        self._borrowers = borrowers
