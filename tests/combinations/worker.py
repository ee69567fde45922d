"""A test harness on a test bed, which can keep several jobs running and does the remaining maintenance of a worker."""

from collections.abc import Sequence
from typing import NamedTuple
from uuid import UUID

from relet import App
from relet.clock import ManualClock
from relet.job.job import Claim
from relet.job.outcome import Ended, Outcome
from relet.job.settlement import Policy, SettleAnswer, settle
from relet.maintain.protocol import BATCH
from relet.records import JobInfo
from relet.runtime.clock import Rng
from relet.store.port.page import FIRST_ID
from relet.store.port.rows import JobFilter, JobRow
from relet.store.port.values import Backlog, JobUpdates
from relet.testing import Harness
from relet.testing.manual_worker import ManualWorker
from relet.work.claiming.breakers import BLOCKED_BY_BREAKER
from relet.work.registry import start_limits_of
from relet.work.runs.context_backend import RunStop
from relet.work.runs.run import Run
from tests.combinations.model import Violation
from tests.store.beds import Bed
from tests.support.units import DAY


class OpenRun(NamedTuple):
    """A run whose function has returned, but whose outcome is not stored yet. The store shows its job as running."""

    worker: ManualWorker
    run: Run
    outcome: Outcome

    @property
    def job_id(self) -> UUID:
        return UUID(bytes=self.run.claim.job_id)

    def settle(self) -> SettleAnswer:
        return self.worker.settle(self.run, self.outcome)

    def stopped(self, ended: Ended, reason: str) -> "OpenRun":
        """Return the run as it would be if its worker had stopped it just before its end."""
        self.run.stop = RunStop(ended, reason)
        return self._replace(outcome=self.run.returned(None))


class SteppedHarness(Harness):
    """A harness whose jobs are claimed, run and settled in separate steps."""

    def __init__(self, app: App, bed: Bed, clock: ManualClock) -> None:
        self._bed = bed
        self._records: dict[JobRow, JobInfo] = {}
        super().__init__(app, offers=("region=eu",), clock=clock)

    def _new_store(self) -> str:
        return self._bed.url

    def _new_worker(self, lease_us: int) -> ManualWorker:
        """Give the worker a lease that outlasts the sequence, so that only a crash ends it."""
        return super()._new_worker(1_000 * DAY)

    def _keep_alive(self) -> None:
        pass

    def list_jobs(self) -> list[JobInfo]:
        """Return the same as `app.jobs.list()`, but build a record only for a job that has changed."""
        rows = self._store.insights.jobs(JobFilter(limit=BATCH))
        self._records = {row: self._records.get(row) or JobInfo.of(row) for row in rows}
        return list(self._records.values())

    def maintain(self) -> None:
        self._run_maintenance()

    def claim(self) -> Sequence[Claim]:
        """Claim the next job, together with the jobs that may share its chunk."""
        first = self._worker.claim(list(self.app.tasks))
        return () if first is None else self._worker.fill_chunk(first, 3)

    def run(self, claims: Sequence[Claim]) -> list[OpenRun]:
        return [OpenRun(self._worker, *ended) for ended in self._worker.run_all(claims)]

    def give_back(self, claim: Claim) -> None:
        """Return a claim unstarted, as a real worker does when the breaker of its task or queue has opened."""
        decided = settle(claim, BLOCKED_BY_BREAKER, Policy(), Rng(0))
        self._store.turn(self._worker.session_id, (decided,), JobUpdates(), None)

    def end_late_jobs(self, queue: str, priority: int) -> None:
        """End a lane's late jobs without claiming them, as a worker does behind a limit."""
        tasks = {name: start_limits_of(task) for name, task in self.app.tasks.items()}
        self._store.end_late_jobs(
            self._worker.session_id, Backlog(queue=queue, rank=-priority), tasks, BATCH, overtake=False
        )

    def flow_by_child(self) -> dict[UUID, UUID]:
        """Return the flow of each child job that a step of the flow's current round awaits."""
        insights = self._store.insights
        return {
            UUID(bytes=row.child_id): UUID(bytes=flow.job_id)
            for flow in insights.flows_by_id([row.id for row in self._records])
            for row in insights.steps(flow.job_id)
            if row.child_id and row.round == flow.round and not flow.undoes
        }

    def next_due(self) -> int | None:
        return self._next_due()

    def lose_worker(self) -> None:
        """Requeue the jobs of the worker as after a crash, and start another worker."""
        self._store.reclaim(self._worker.session_id, "its process was killed")
        self._worker = self._new_worker(0)

    def prune(self) -> None:
        """Remove all that has ended and is not needed, as if the retention period were zero."""
        self._store.prune(0, 0, BATCH)

    def cancel_deadlocked_children(self) -> bool:
        """Cancel the child jobs that wait for their own flow, and return whether there were any."""
        return bool(self._store.cancel_deadlocked_children(FIRST_ID, BATCH).repaired)

    def check_nothing_to_repair(self) -> None:
        """Run the repair sweep over all jobs, batches and slots. Raises Violation if it repairs any."""
        _expect_no_repair("the waiting job", self._store.verify_waiting(FIRST_ID, BATCH).repaired)
        _expect_no_repair("the slot of job", self._store.verify_slots(FIRST_ID, BATCH).repaired)
        after: bytes | None = FIRST_ID
        while after is not None:
            batches, after = self._store.verify_batch(after)
            _expect_no_repair("the batch", batches)


def _expect_no_repair(subject: str, repaired: Sequence[bytes]) -> None:
    if repaired:
        raise Violation(f"the repair sweep has repaired {subject} {UUID(bytes=repaired[0])}")
