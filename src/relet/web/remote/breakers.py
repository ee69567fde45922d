"""Apply circuit breakers to a remote worker's request.

No state is kept between requests. The store records which breakers are open, and which running jobs are probes (trial
jobs of a half-open breaker).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from msgspec.structs import replace

from relet.job.job import Claim
from relet.job.outcome import Ended, Outcome
from relet.rules.limits.breaker import BreakerState, queue_breaker, task_breaker
from relet.store.port.rows import BreakerRow
from relet.store.port.store import Store
from relet.store.port.values import BreakerReport, ClaimRequest, ProbeOutcome
from relet.work.claiming.breakers import FAILED


class TurnBreakers:
    """Applies circuit breakers during one HTTP request of a remote worker, using a snapshot of their states."""

    def __init__(self, declared: Collection[str], tripped: Iterable[BreakerRow]) -> None:
        self._declared = declared
        self._tripped = {row.name: row for row in tripped}

    def report(self, store: Store, finished: Iterable[tuple[Claim, Outcome]]) -> None:
        """Report the successes and failures of finished jobs to their circuit breakers.

        Call this before marking the jobs as finished in the store. A half-open breaker accepts the result of its trial
        job only while the store lists that job as running.
        """
        if not (self._declared or self._tripped):
            return
        guarded: dict[str, list[tuple[Claim, Outcome]]] = {}
        for claim, outcome in finished:
            counts = outcome.ended is Ended.SUCCESS or outcome.ended in FAILED
            for name in (task_breaker(claim.task), queue_breaker(claim.queue)):
                if counts and name not in outcome.spares and (name in self._declared or name in self._tripped):
                    guarded.setdefault(name, []).append((claim, outcome))
        if guarded:
            rows = store.report_outcomes([self._report(name, runs) for name, runs in guarded.items()])
            known = self._tripped | {row.name: row for row in rows}
            self._tripped = {name: row for name, row in known.items() if row.status.opened_at is not None}

    def _report(self, name: str, runs: Sequence[tuple[Claim, Outcome]]) -> BreakerReport:
        probes = [ProbeOutcome(claim.job_id, claim.epoch, outcome.ended is Ended.SUCCESS) for claim, outcome in runs]
        error = next((outcome.error for _, outcome in reversed(runs) if outcome.error), "")
        outcomes = tuple(1 if probe.passed else -1 for probe in probes)
        return BreakerReport(name, outcomes, tuple(probes) if name in self._tripped else (), error)

    def allowed(self, request: ClaimRequest) -> ClaimRequest | None:
        """Narrow a worker's request for new jobs, by removing each task and queue whose circuit breaker is not closed.

        Return the narrowed request, or None if it could no longer yield any job.
        """
        lanes = tuple(lane for lane in request.lanes if queue_breaker(lane.queue) not in self._tripped)
        tasks = tuple(task for task in request.tasks if task_breaker(task) not in self._tripped)
        return replace(request, lanes=lanes, tasks=tasks) if lanes and tasks and request.limit > 0 else None

    def probes(self, request: ClaimRequest, now: int) -> Iterable[ClaimRequest]:
        """Yield a request for one trial job for each half-open circuit breaker.

        Only the breakers of the queues and tasks in `request` are considered.
        """
        for name, row in self._tripped.items():
            lanes = tuple(lane for lane in request.lanes if queue_breaker(lane.queue) == name)
            tasks = tuple(task for task in request.tasks if task_breaker(task) == name)
            if (lanes or tasks) and request.lanes and row.status.state(now) is BreakerState.HALF_OPEN:
                yield replace(request, limit=1, lanes=lanes or request.lanes, tasks=tasks or request.tasks)

    @property
    def names(self) -> Collection[str]:
        """Return the names of the breakers that are open or half-open."""
        return self._tripped.keys()
