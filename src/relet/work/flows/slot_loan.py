"""Let a waiting flow's child jobs run in the flow's place, even if the worker is at its concurrency limit.

A flow that waits but cannot be suspended still occupies one of the worker's slots. If such flows occupied all slots,
their child jobs would never start. So each flow lends its slot to its children. See `relet.work.claiming.slot_lending`
for how the worker uses a lent slot.
"""

from __future__ import annotations

from collections.abc import Iterable

from relet.job.steps import StepRow
from relet.work.runs.run import Run


class SlotLoan:
    """Lends a waiting flow's worker slot to its child jobs, so that they can run even if all slots are taken."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._borrowers: set[bytes] = set()

    def lend_to(self, rows: Iterable[StepRow]) -> None:
        """Let the worker run the flow's child jobs while the flow waits for them, even if the worker is full.

        `rows` are the steps that started those jobs. Each call replaces the previous list, so pass an empty one when
        the wait is over.
        """
        borrowers = {row.batch_id or row.child_id for row in rows if row.child_id is not None}
        for job_id in borrowers - self._borrowers:
            self._run.wait_for(job_id)
        for job_id in self._borrowers - borrowers:
            self._run.stop_waiting_for(job_id)
        self._borrowers = borrowers
