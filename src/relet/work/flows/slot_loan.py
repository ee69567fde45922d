"""Let child jobs use the worker slot of their parent flow, if that flow waits but cannot be suspended.

Without the loan, a worker whose slots are all held by such flows would never start their child jobs. See
`relet.work.claiming.slot_lending` for how the worker uses a lent slot.
"""

from __future__ import annotations

from collections.abc import Iterable

from relet.job.steps import StepRow
from relet.work.runs.run import Run


class SlotLoan:
    """Tracks which child jobs and batches may use a flow's worker slot while the flow waits for them."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._borrowers: set[bytes] = set()

    def lend_to(self, rows: Iterable[StepRow]) -> None:
        """Let only the child jobs of these steps use the flow's worker slot. With no steps, take the slot back."""
        borrowers = {row.batch_id or row.child_id for row in rows if row.child_id is not None}
        for job_id in borrowers - self._borrowers:
            self._run.wait_for(job_id)
        for job_id in self._borrowers - borrowers:
            self._run.stop_waiting_for(job_id)
        self._borrowers = borrowers
