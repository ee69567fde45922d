"""Report jobs as they start and finish, or summarize them when there are too many to read."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from logging import DEBUG, INFO
from uuid import UUID

from relet.formats.duration import format_us
from relet.job.job import Claim
from relet.job.outcome import Ended
from relet.job.settlement import Settle, SettleAnswer
from relet.job.state import State
from relet.logs import get_logger
from relet.runtime.clock import SECOND, Clock
from relet.runtime.events import Emitter

INTERVAL_US = 5 * SECOND
MAX_JOBS_LOGGED = 20
"""If more jobs than this start or end within one interval, they are summarized."""

EVENTS = frozenset(("job.started", "job.succeeded", "job.postponed", "worker.busy", "worker.summary"))
"""The events that this module logs. They are left out of the metrics, because they depend on the log level."""

_LOG = get_logger()
_SUCCEEDED = State.SUCCEEDED
_FENCED = SettleAnswer.FENCED
_EXPIRED = SettleAnswer.EXPIRED
_POSTPONED = (Ended.SNOOZE, Ended.WAIT)


@dataclass(slots=True)
class _Interval:
    """The number and duration of the runs that started and ended in one logging interval."""

    began_at: int
    started: int = 0
    ended: int = 0
    succeeded: int = 0
    failed: int = 0
    success_us: int = 0
    longest_success_us: int = 0

    @property
    def is_busy(self) -> bool:
        return max(self.started, self.ended) > MAX_JOBS_LOGGED


class ActivityLog:
    """Logs the start and end of each job, or one summary per interval while the worker is busy.

    Nothing is logged if the logger `relet` is set above INFO. At DEBUG, every job is logged and there are no summaries.
    Failed jobs are only counted here, because `runs/events.py` logs each of them.

    Only one thread may use this object.
    """

    def __init__(self, clock: Clock, emit: Emitter) -> None:
        self._clock = clock
        self._emit = emit
        self._interval = _Interval(clock.steady())
        self._summarizing = False

    @property
    def summary_due_at(self) -> int | None:
        """The monotonic time at which `flush` has to be called next, or None if no summary is pending."""
        return self._interval.began_at + INTERVAL_US if self._summarizing else None

    def started(self, claims: Sequence[Claim]) -> None:
        """Log the claimed jobs that are about to start."""
        if not claims or not _LOG.isEnabledFor(INFO):
            return
        claims = [claim for claim in claims if claim.hold is None]
        self._current_interval().started += len(claims)
        if self._logs_each_job():
            for claim in claims:
                self._emit("job.started", job=_id(claim.job_id), task=claim.task, queue=claim.queue, epoch=claim.epoch)

    def settled(self, settles: Sequence[Settle], answers: Sequence[SettleAnswer]) -> None:
        """Log finished runs, except the ones whose outcome the store refused to save."""
        if not settles or not _LOG.isEnabledFor(INFO):
            return
        if _FENCED in answers or _EXPIRED in answers:
            settles = [one for one, answer in zip(settles, answers, strict=True) if answer not in (_FENCED, _EXPIRED)]
        self._count(settles, self._current_interval())
        if self._logs_each_job():
            for settle in settles:
                self._report_end(settle)

    def flush(self, *, final: bool = False) -> None:
        """End the current interval if its time is up or `final` is true, and emit any pending summary."""
        now = self._clock.steady()
        interval = self._interval
        if now - interval.began_at < INTERVAL_US and not final:
            return
        if self._summarizing and (interval.started or interval.ended):
            self._report_summary(interval, now)
        self._summarizing = self._summarizing and interval.is_busy
        self._interval = _Interval(now)

    def _current_interval(self) -> _Interval:
        self.flush()
        return self._interval

    def _logs_each_job(self) -> bool:
        """Return whether each job gets its own log line. Switch to periodic summaries if there are too many jobs."""
        if not self._summarizing and self._interval.is_busy and not _LOG.isEnabledFor(DEBUG):
            self._summarizing = True
            self._emit("worker.busy", interval=format_us(INTERVAL_US))
        return not self._summarizing

    @staticmethod
    def _count(settles: Sequence[Settle], interval: _Interval) -> None:
        durations = [settle.ran[3] for settle in settles if settle.to is _SUCCEEDED and settle.ran is not None]
        interval.ended += len(settles)
        interval.succeeded += len(durations)
        interval.success_us += sum(durations)
        interval.longest_success_us = max(interval.longest_success_us, max(durations, default=0))
        if len(durations) < len(settles):
            interval.failed += sum(settle.is_failure for settle in settles)

    def _report_end(self, settle: Settle) -> None:
        took = format_us(max(settle.ran[3], 0) if settle.ran is not None else 0)
        fields = {"job": _id(settle.job_id), "task": settle.task, "epoch": settle.epoch, "took": took}
        if settle.to is _SUCCEEDED:
            self._emit("job.succeeded", **fields)
        elif settle.ended in _POSTPONED:
            self._emit("job.postponed", **fields, reason=settle.error)

    def _report_summary(self, interval: _Interval, now: int) -> None:
        summary = f"{interval.started:,} started, {interval.succeeded:,} succeeded"
        if interval.succeeded:
            average = format_us(max(interval.success_us, 0) // interval.succeeded)
            summary += f" (average {average}, longest {format_us(interval.longest_success_us)})"
        summary += f", {interval.failed:,} failed"
        if others := interval.ended - interval.succeeded - interval.failed:
            summary += f", {others:,} postponed, cancelled or requeued"
        self._emit("worker.summary", interval=format_us(now - interval.began_at), summary=summary)


def _id(job_id: bytes) -> str:
    return str(UUID(bytes=job_id))
