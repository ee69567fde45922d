"""Emit the events of runs that did not succeed, and log the usage and costs that runs report.

Starts and successes are reported by `activity_log.py`.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from threading import Lock
from uuid import UUID

from relet.formats.duration import format_us
from relet.job.job import Claim, ClaimKey
from relet.job.outcome import Ended
from relet.job.settlement import Settle
from relet.job.state import State
from relet.job.stored_texts import RESULT_PREFIX
from relet.rules.costs.costs import Sums, decimal_of, total_of, unit_of
from relet.runtime.events import Emitter
from relet.store.port.flows import StepRecord
from relet.store.port.values import JobUsage
from relet.work.claiming.actions import TurnSummary

_EVENTS = {State.DEAD: "job.dead", State.CANCELLED: "job.cancelled", State.READY: "job.released"}


def report_unsuccessful_runs(taken: TurnSummary, emit: Emitter) -> None:
    """Emit an event for each job that did not succeed, and for each job whose result the store refused to save."""
    for settle, _ in taken.refused:
        job = str(UUID(bytes=settle.job_id))
        emit("job.fenced", job=job, task=settle.task, epoch=settle.epoch, ended=settle.ended.value)
    for settle in taken.unsuccessful:
        if settle.log_context is None:
            report_run_end(settle, emit)
        else:
            settle.log_context.run(report_run_end, settle, emit)


def report_run_end(settle: Settle, emit: Emitter) -> None:
    """Emit the event for a run that ended without success, after the store has accepted its outcome."""
    emit(
        _EVENTS.get(settle.to, "job.failed" if settle.is_failure else "job.snoozed"),
        job=str(UUID(bytes=settle.job_id)),
        task=settle.task,
        attempt=settle.counters.attempt,
        epoch=settle.epoch,
        ended=settle.ended.value,
        error=settle.error,
        reason=settle.error if settle.to is State.CANCELLED else "",
        **(_failure_fields(settle) if settle.is_failure else {}),
    )


def report_failed_step(record: StepRecord, task: str, emit: Emitter) -> None:
    """Emit an event that reports a failed attempt of a flow step. `task` is the name of the flow."""
    row = record.row
    emit(
        "step.failed",
        job=str(UUID(bytes=row.job_id)),
        task=task,
        step=row.label,
        attempt=row.tries,
        max_attempts=record.max_attempts,
        epoch=record.epoch,
        error=row.error,
        stack=_traceback_in(row.stack),
        **({} if record.delay_us is None else {"retry_in": format_us(record.delay_us)}),
    )


def _failure_fields(settle: Settle) -> dict[str, object]:
    fields: dict[str, object] = {"stack": _traceback_in(settle.stack)}
    if settle.ended is Ended.CRASH:
        fields |= {"crashes": settle.counters.crashes, "max_crashes": settle.max_attempts}
    elif settle.max_attempts:
        fields["max_attempts"] = settle.max_attempts
    if settle.dead_reason is None:
        fields["retry_in"] = format_us(settle.delay_us)
    else:
        fields["dead_reason"] = settle.dead_reason.value
    if settle.is_expected:
        fields["expected"] = True
    if settle.ran is not None and settle.ran[3] >= 0:
        fields["took"] = format_us(settle.ran[3])
    return fields


def _traceback_in(stack: str) -> str:
    """Return a failed job's traceback for logging, or "" if its `stack` field holds none.

    When a job fails because its return value cannot be serialized, `stack` holds that value instead. It must not end up
    in the log.
    """
    return "" if stack.startswith(RESULT_PREFIX) else stack


class UsageTotals:
    """Totals of what jobs report spending, such as tokens or money, per running job and for the whole worker.

    Amounts are kept by unit, as integer multiples of 10^-12. Thread-safe.

    A run's sums are logged with the worker's total when the run ends. They are only for the log: the store keeps its
    own permanent sums for all workers.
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
        amount = total_of(entry.amount)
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
