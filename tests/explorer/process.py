"""The base class of workers and clients, which each have their own app and connections, like a real process."""

import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any, TypeVar

from psycopg.errors import SerializationFailure
from sqlalchemy.orm import Session, sessionmaker

from relet import App
from relet.contrib.sqlalchemy import Database
from relet.errors import Contended, NotFound, Refused, UsageError
from relet.runtime.clock import Ids
from relet.store.db.db_connection import Deadlocked
from tests.explorer.execution import APPLICATION, Execution
from tests.explorer.history import Enqueued, History
from tests.explorer.program import Call, Operation
from tests.explorer.server import Server, engine_for
from tests.explorer.tasks import declare_tasks

T = TypeVar("T")


class Process(ABC):
    """Performs one operation at a time."""

    history: History

    def __init__(self, name: str, server: Server, cleanup: ExitStack) -> None:
        self.name = name
        self.server = server
        self.execution: Execution | None = None
        self.app = App(self._named(server.store_url), clock=server.clock, ids=_ProgramIds(self))
        cleanup.callback(self.app.close)
        self.outbox_sessions = self._sessions(server.outbox_url, cleanup)
        self.outbox_database = Database(self.app, self.outbox_sessions, name="outbox")
        self.store_database = Database(self.app, self._sessions(server.store_url, cleanup), name="store")
        declare_tasks(self)

    def _named(self, url: str) -> str:
        return f"{url}{'&' if '?' in url else '?'}application_name={self.name}"

    def _sessions(self, url: str, cleanup: ExitStack) -> sessionmaker[Session]:
        engine = engine_for(self._named(url))
        cleanup.callback(engine.dispose)
        engine.connect().close()  # The first connection runs statements that no program should see.
        return sessionmaker(engine)

    def begin_program(self, history: History) -> None:
        self.history = history

    @abstractmethod
    def connect(self, cleanup: ExitStack) -> None:
        """Open the connections to the store, once the hooks are installed."""

    @abstractmethod
    def can_perform(self, operation: Operation) -> bool: ...

    @abstractmethod
    def perform(self, operation: Any) -> object: ...

    def perform_and_report(self, operation: Operation) -> None:
        """Perform the operation, and report any error that its caller need not expect."""
        try:
            self.perform(operation)
        except Exception as error:
            self.execution.log(f"({type(error).__name__}: {str(error)[:90]})")
            self.history.report.totals[f"operations that raised {type(error).__name__}"] += 1
            if isinstance(error, Contended) or not isinstance(
                error, Refused | NotFound | UsageError | SerializationFailure
            ):
                kind = f"error: {operation.kind} raised {type(error).__name__}"
                self.history.report.add_finding(kind, traceback.format_exc(-6))

    def linger(self) -> None:
        """Stand for the application's own code, which can keep its transaction open for any length of time."""
        if self.execution:
            self.execution.reach(APPLICATION)

    def do_duty(self, duty: str, work: Callable[[], T]) -> T:
        """Do work that holds up unrelated jobs if it waits. Like a worker, repeat it after a deadlock."""
        if self.execution is None:
            return work()
        self.execution.duty = duty
        try:
            while True:
                with suppress(Deadlocked):  # The scheduler has reported it.
                    return work()
        finally:
            self.execution.duty = None

    def build(self, call: Call) -> Any:
        """Return Relet's form of a call. Parents that have not been committed are left out."""
        history = self.history
        enqueued = history.record_of(call)

        def is_usable(parent: Enqueued) -> bool:
            return parent.is_committed and (enqueued.uses_outbox or parent.job_id in history.jobs)

        enqueued.parents = [each for name, each in history.calls.items() if name in call.after and is_usable(each)]
        after = [parent.job_id for parent in enqueued.parents]
        after += [
            each.id for name, each in history.batches.items() if name in call.after and is_usable(each.members[0])
        ]
        task = self.app.tasks[call.task].options(**call.options)
        if after:
            task = task.options(after=list(dict.fromkeys(after)))
        return task.call(call.name) if call.task == "chunked" else task.call(call.name, call.customer)


class _ProgramIds(Ids):
    """Takes job ids from the current program, so that they are the same in each replay."""

    def __init__(self, process: Process) -> None:
        super().__init__()
        self._process = process

    def jobs(self, count: int) -> list[bytes]:
        return self._process.history.ids.jobs(count)
