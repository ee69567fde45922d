"""A worker that takes the store's turns when the program says so, without a real worker's threads."""

import json
from collections.abc import Callable, Sequence
from concurrent.futures import Executor, Future
from contextlib import ExitStack, closing
from functools import partial
from typing import Any
from uuid import UUID

from relet.job.job import Claim
from relet.job.outcome import Ended, Outcome
from relet.store.port.run_locks import RunMark
from relet.store.port.store import EffectsTransaction
from relet.store.port.values import ClaimRequest, Lane
from relet.testing.manual_worker import ManualWorker
from relet.work.claiming.update_buffer import group_updates
from relet.work.runs.effect_connections import EffectConnections
from relet.work.runs.run import Run
from tests.explorer.checks import starts
from tests.explorer.history import History, Start
from tests.explorer.process import Process
from tests.explorer.program import Operation, Work
from tests.explorer.server import Server
from tests.support.units import DAY

LANES = (Lane("default", -2), Lane("default", -1))


class Worker(Process):
    """Performs the `Work` operations that have its number."""

    def __init__(self, number: int, server: Server, cleanup: ExitStack) -> None:
        super().__init__(f"worker{number}", server, cleanup)
        self.number = number
        self.session: _Session | None = None
        self.held: list[tuple[Run, Outcome]] = []
        """The runs that have ended, but are not settled yet. The store shows their jobs as running."""
        self.last_began_at = 0

    def connect(self, cleanup: ExitStack) -> None:
        self.store = cleanup.enter_context(closing(self.app.open_store()))
        self.effect_connections = cleanup.enter_context(closing(EffectConnections(self.app.open_store)))
        cleanup.callback(self._forget_session)

    def begin_program(self, history: History) -> None:
        super().begin_program(history)
        self.held = []
        self._forget_session()
        self.session = _Session(self)

    def _forget_session(self) -> None:
        if self.session:
            self.session.close()
        self.session = None

    def can_perform(self, operation: Operation) -> bool:
        return isinstance(operation, Work) and operation.worker == self.number

    def perform(self, operation: Work) -> bool:
        """Perform the operation. Return False if it found nothing to claim."""
        history = self.history
        self.session = self.session or _Session(self)
        self.last_began_at = self.server.clock.now()
        if operation.releases:
            history.attempted.add("release")
            self.held = [(run, Outcome(Ended.RELEASE)) for run, _ in self.held]
        began = starts.TurnStart(history.moment(), self.server.ticks)
        turn = self._turn(operation.limit)
        chunks = [self.do_duty("a turn", partial(self.session.fill_chunk, claim, 3)) for claim in turn.claims]
        if chunks:
            history.refresh()
        for claims in chunks:
            self._run(claims, began)
        if self.held and not operation.holds:
            self._turn(0)
        if not turn.live:
            self._forget_session()
        return bool(turn.claims) or not turn.live

    def _turn(self, limit: int) -> Any:
        limited = ("default",) if self.history.has_attempted("limit queue", "rate queue") else ()
        turn = self.do_duty("a turn", partial(self.session.turn, self.held, limit, limited))
        self.held = []
        return turn

    def _run(self, claims: Sequence[Claim], began: starts.TurnStart) -> None:
        """Run one job or chunk. Its start is judged beforehand, but counts only if the task is really called."""
        history = self.history
        judged = {claim.job_id: self._judge(claim, began) for claim in claims}
        for run, outcome in self.session.run_all(claims):
            start, objections = judged[run.claim.job_id]
            if outcome.started:
                starts.record_turn(history, history.jobs[UUID(bytes=run.claim.job_id)], began)
            if start and outcome.started:
                starts.record(history, start, objections, began)
            outcome, answer = self.session.conclude(run, outcome)
            if answer is None:
                self.held.append((run, outcome))
            self.do_duty("maintenance", partial(self.session.end_late_jobs, run, outcome))

    def _judge(self, claim: Claim, began: starts.TurnStart) -> tuple[Start | None, list[str]]:
        history = self.history
        job = history.jobs[UUID(bytes=claim.job_id)]
        enqueued = history.calls.get(json.loads(claim.args).get("name"))
        if enqueued is None or job.is_undo:
            return None, []
        was_requeued = bool(claim.counters.crashes or claim.counters.suspicions or claim.counters.releases)
        start = Start(history.moment(), self.server.ticks, enqueued, job, was_requeued)
        return start, list(starts.objections_to(history, start, began))


class _Session(ManualWorker):
    """One registration of a worker in the store. It borrows the worker's connections."""

    def __init__(self, worker: Worker) -> None:
        super().__init__(
            lambda: worker.store, worker.history.ids.session(), worker.app.tasks, worker.app.clock, DAY, ()
        )
        self._effect_connections = worker.effect_connections
        self._record_writer = _StepWriter(worker)

    def turn(self, ended: Sequence[tuple[Run, Outcome]], limit: int, limited: tuple[str, ...]) -> Any:
        """Settle and claim in one transaction, as a real worker does."""
        settles = [run.settle(outcome, self._rng) for run, outcome in ended]
        request = ClaimRequest(limit, LANES, tuple(self._registry), self._offers, limited=limited) if limit else None
        turn = self._store.turn(self.session_id, settles, group_updates(self._updates), request)
        self._updates = []
        return turn

    def conclude(self, run: Run, outcome: Outcome) -> Any:
        return run.conclude(outcome, self._rng)

    def begin_effects(self, session_id: bytes, mark: RunMark) -> EffectsTransaction:
        return self._effect_connections.begin(session_id, mark)

    def close(self) -> None:
        self._loop.close()


class _StepWriter(Executor):
    """Takes the turns that save a flow's steps in the flow's own thread."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker

    def submit(self, turn: Callable[[], object]) -> Future[object]:
        future: Future[object] = Future()
        future.set_result(self._worker.do_duty("a turn", turn))
        return future
