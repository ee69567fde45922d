"""Sum up the usage and costs that each run reports, both for the store and for the worker's log."""

from __future__ import annotations

from collections import Counter, defaultdict
from threading import Lock
from uuid import UUID

from relet.job.job import Claim, ClaimKey
from relet.rules.costs.costs import Sums, add_amounts, decimal_of, total_of, unit_of
from relet.runtime.events import Emitter
from relet.store.port.values import JobUsage

MAX_RUNNING_TOTALS = 1_000
"""How many subjects a run remembers. Details that differ in each call would otherwise fill the worker's memory."""


class RunningTotals:
    """Adds up the amounts that one run reports for the same subject, so that a loop stores one entry. Not thread-safe."""

    def __init__(self) -> None:
        self._entries: dict[object, JobUsage] = {}

    def add(self, entry: JobUsage) -> JobUsage:
        """Return the entry to store: the earlier one of its subject with a higher amount, or else `entry` itself."""
        earlier = self._entries.get(entry.subject)
        if earlier is not None and (total := add_amounts(earlier.amount, entry.amount)):
            entry = earlier._replace(amount=total, added=entry.amount)
        elif len(self._entries) >= MAX_RUNNING_TOTALS:
            self._entries.clear()
        self._entries[entry.subject] = entry
        return entry


class UsageTotals:
    """Totals for the log of what jobs report spending, such as tokens or money, per running job and for the worker.

    Amounts are kept by unit, as integer multiples of 10^-12. Thread-safe.
    """

    def __init__(self, emit: Emitter) -> None:
        self._emit = emit
        self._lock = Lock()
        self.open: defaultdict[ClaimKey, Counter[str]] = defaultdict(Counter)
        """What each running job has spent so far, by unit (such as tokens or USD)."""
        self._total: Counter[str] = Counter()
        self._runs = 0

    def add(self, entry: JobUsage) -> None:
        """Add an amount that a job has spent, such as tokens or money, to the total of its run."""
        amount = total_of(entry.added or entry.amount)
        if amount is None:
            return
        with self._lock:
            self.open[entry.job_id, entry.epoch][unit_of(entry.kind, entry.unit)] += amount

    def close(self, claim: Claim) -> None:
        """Log the costs of a finished run, such as tokens or money, and the worker's total costs so far.

        Failed runs are logged too. A task that runs in an endless loop is logged after each iteration.
        """
        with self._lock:
            spent = self.open.pop((claim.job_id, claim.epoch), None)
            if spent is None:
                return
            self._total.update(spent)
            self._runs += 1
            runs = self._runs
            total = _sums(self._total)
        self._emit(
            "job.spent", job=str(UUID(bytes=claim.job_id)), task=claim.task, epoch=claim.epoch, spent=_sums(spent)
        )
        self._emit("worker.spent", runs=f"{runs:,} run{'s' * (runs != 1)}", spent=total)


def _sums(totals: dict[str, int]) -> Sums:
    return Sums({unit: decimal_of(total) for unit, total in totals.items()})
