"""End a program: let every job finish without further races, and report a job that needs more help than it should."""

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress

from relet.errors import Refused
from tests.explorer.checks.states import check_admission
from tests.explorer.client import Client
from tests.explorer.history import UNFINISHED, Job
from tests.explorer.maintenance import FREQUENT, SWEEPS
from tests.explorer.program import Emit, Maintain, Relay, Work
from tests.explorer.tasks import EVENT
from tests.explorer.worker import Worker
from tests.support.units import MS

MAX_ROUNDS = 300
MAX_POLLS = 5
"""How often time may pass in one situation. A flow that polls for its child's unique key would go on for ever."""
_WAITING_FLOWS = "select job_id from relet.step join relet.scheduled using (job_id) where name = %s and state = 'open'"


class Drain:
    """Tries the mildest help first. Each kind of help returns whether it has changed anything."""

    def __init__(self, workers: Sequence[Worker], client: Client) -> None:
        self._workers = workers
        self._client = client
        self._history = client.history
        self._server = client.server
        self._report = client.history.report
        self._retried: set[Job] = set()
        self._situations: Counter[tuple[str | None, ...]] = Counter()

    def run(self) -> None:
        self._report.log("drain", "(no more races)")
        for worker in self._workers:
            if worker.held:
                worker.perform(Work(at=0, limit=0))
        for _ in range(MAX_ROUNDS):
            self._server.advance(MS)
            self._relay()
            self._refresh()
            if not self._history.jobs_in(*UNFINISHED) and not self._maintain(("fan out", "notices")):
                return
            if self._work() or self._maintain() or self._let_time_pass() or self._sweep():
                continue
            if not (self._emit() or self._retry_dead_job() or self._give_up_dead_job()):
                break
            self._situations.clear()
        reasons = {job.label: self._client.app.why(job.id) for job in self._history.jobs_in(*UNFINISHED)}
        self._report.add_finding("liveness: a job waits for ever", reasons)

    def _refresh(self) -> bool:
        has_changed = self._history.refresh()
        check_admission(self._history)
        return has_changed

    def _relay(self) -> None:
        if self._server.outbox_rows("select from jobs_outbox"):
            self._client.perform(Relay(at=0))
            if left := self._server.outbox_rows("select body from jobs_outbox"):
                self._report.add_finding("liveness: a row stays in the outbox", left)

    def _work(self) -> bool:
        return bool(self._history.jobs_in("ready")) and self._workers[0].perform(Work(at=0, limit=9))

    def _maintain(self, tasks: tuple[str, ...] = FREQUENT, *, ticks: bool = False) -> bool:
        self._client.perform(Maintain(at=0, tasks=tasks, ticks=ticks))
        return self._refresh()

    def _maintain_thoroughly(self) -> bool:
        """Run several rounds, because one task may only prepare the work of another."""
        return any(self._maintain() for _ in range(3))

    def _let_time_pass(self) -> bool:
        situation = tuple(job.state for job in self._history.jobs.values())
        self._situations[situation] += 1
        ticks = self._situations[situation] <= MAX_POLLS or "ready" in situation
        return self._maintain(("promote",), ticks=ticks) or self._work() or self._maintain_thoroughly()

    def _sweep(self) -> bool:
        stuck = [job.label for job in self._history.jobs_in(*UNFINISHED)]
        for sweep in SWEEPS:
            if self._maintain((sweep, *FREQUENT)):
                # An enqueue that replaces a job with a cancel request leaves that job's order key to this sweep.
                if not (sweep == "sweep lines" and self._history.has_attempted("cancel in transaction")):
                    self._report.add_finding(f"liveness: a job went on only after the task {sweep!r}", stuck)
                return True
        return False

    def _emit(self) -> bool:
        history = self._history
        flows = [history.jobs[job_id] for (job_id,) in self._server.rows(_WAITING_FLOWS, EVENT)]
        # An event from the outbox counts from its call, and any other from its commit.
        moments = [each.began if each.uses_outbox else each.committing for each in history.events if each.is_committed]
        for flow in flows:
            if not flow.has_ended and any(flow.first_seen < moment for moment in moments):
                self._report.add_finding("liveness: a flow missed its event", flow.label)
        if not flows:
            return False
        self._client.perform(Emit(at=0))
        return self._maintain_thoroughly()

    def _retry_dead_job(self) -> bool:
        for job in self._history.jobs_in("dead"):
            if job not in self._retried:
                with suppress(Refused):
                    self._client.app.dead.retry(job.id)
                    self._retried.add(job)
                    return True
        return False

    def _give_up_dead_job(self) -> bool:
        dead = self._client.app.dead
        for job in self._history.jobs_in("dead"):
            for give_up in (dead.undo, dead.delete):
                with suppress(Refused):
                    give_up(job.id)
                    self._history.attempted.add("delete dead")
                    return True
        return False
