"""Run one program from an empty store to its final checks."""

import traceback
from collections.abc import Generator, Iterable
from contextlib import ExitStack, contextmanager

import pytest

from tests.explorer.checks.outcomes import check_outcomes
from tests.explorer.checks.states import check_admission, check_rows
from tests.explorer.client import Client
from tests.explorer.drain import Drain
from tests.explorer.history import History
from tests.explorer.hooks import Hooks
from tests.explorer.pauses import RandomPauses
from tests.explorer.program import CLIENTS, WORKERS, Operation
from tests.explorer.report import Report
from tests.explorer.scheduler import Scheduler
from tests.explorer.server import Server
from tests.explorer.worker import Worker
from tests.support.postgres import Databases


class Explorer:
    """The databases and processes, which one program after another uses."""

    history: History
    scheduler: Scheduler

    def __init__(self, databases: Databases, cleanup: ExitStack) -> None:
        self.server = Server(databases, cleanup)
        self.workers = [Worker(number, self.server, cleanup) for number in range(WORKERS)]
        self._clients = [Client(number, self.server, self.workers, cleanup) for number in range(CLIENTS)]
        self._processes = [*self.workers, *self._clients]
        self._checked_states: list[str | None] = []
        Hooks(self._processes).install(cleanup.enter_context(pytest.MonkeyPatch.context()))
        for process in self._processes:
            process.connect(cleanup)

    def run(self, operations: Iterable[Operation], pauses: RandomPauses | None = None) -> Report:
        """Run a program with its own pauses, and any that `pauses` adds."""
        self._reset()
        report = self.history.report
        self.scheduler = Scheduler(self.server, self._processes, report, pauses)
        self.scheduler.run(operations, self._check_store)
        check_rows(self.history)
        try:
            Drain(self.workers, self._clients[0]).run()
        except Exception as error:
            report.add_finding(f"error: the drain raised {type(error).__name__}", traceback.format_exc(-6))
        check_rows(self.history)
        check_outcomes(self.history, self._clients[0].app)
        return report

    def _reset(self) -> None:
        self.server.reset()
        self.history = History(self.server)
        for process in self._processes:
            process.begin_program(self.history)
        worker = self.workers[0]
        worker.store.declare_limits(worker.app._declared_limits, worker.name)

    def _check_store(self) -> None:
        self.history.refresh()
        states = [job.state for job in self.history.jobs.values()]
        if states != self._checked_states:
            self._checked_states = states
            check_admission(self.history)
            check_rows(self.history)


@contextmanager
def open_explorer(databases: Databases) -> Generator[Explorer]:
    """Yield an explorer with databases of its own. The server's role must be a superuser."""
    with ExitStack() as cleanup:
        yield Explorer(databases, cleanup)
