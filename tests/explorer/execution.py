"""Run one operation in a thread that stops at its pauses, and whenever it waits for a lock."""

import re
import select
from collections import Counter
from collections.abc import Callable, Generator
from contextlib import contextmanager, suppress
from threading import RLock, Semaphore, Thread
from typing import TYPE_CHECKING

import psycopg
from psycopg.pq import TransactionStatus
from psycopg.pq.abc import PGconn

from tests.explorer.program import CLIENTS, WORKERS, Operation, Pause

if TYPE_CHECKING:
    from tests.explorer.scheduler import Scheduler

APPLICATION = "application"
"""The name of the step in which the application's own code runs, while its transaction is open."""
HANG_SECONDS = 120
POLL_SECONDS = 0.01


class Execution:
    """An operation in progress. Its thread runs only while the scheduler waits in `resume`."""

    def __init__(self, operation: Operation, perform: Callable[[], None], scheduler: "Scheduler") -> None:
        self.operation = operation
        self.name = f"{operation.at}:{operation.kind}"
        self.due: float = operation.at
        """The position in the program at which the operation may continue."""
        self.statement = ""
        self.previous_statement = ""
        self.counts: Counter[str] = Counter()
        """How often each statement has been reached."""
        self.pids: set[int] = set()
        """The server processes that the operation has used."""
        self.blockers: set[int] = set()
        """The server processes that it waits for."""
        self.duty: str | None = None
        """What it is doing for a whole worker, such as "a turn". A duty must not wait for the application."""
        self.is_probing = False
        """Whether the current statement gives up by itself if it meets a lock."""
        self.is_finished = False
        self.thread = Thread(target=self._run, args=[perform], daemon=True)
        self._scheduler = scheduler
        self._server = scheduler.server
        self._socket = 0
        self._pid = 0
        self._inner_pause: Pause | None = None
        self._resumed = Semaphore(0)
        self._suspended = Semaphore(0)
        self._step_lock = RLock()  # An async flow uses several threads.
        self.thread.start()

    @property
    def is_paused_inside(self) -> bool:
        return self.blockers == {self._server.pid}

    def log(self, text: str) -> None:
        self._scheduler.report.log(self.name, text)

    # ── in the scheduler's thread ──
    def resume(self) -> None:
        """Let the operation run until it pauses, waits for a lock or ends."""
        self._resumed.release()
        if not self._suspended.acquire(timeout=HANG_SECONDS):
            raise TimeoutError(f"{self.name} hangs in {self.statement}:\n{self._scheduler.report}")

    # ── in either thread ──
    def is_blocked(self) -> bool:
        """Wait until the server has replied, or until the statement waits for a lock. Return True in the latter case."""
        timeout = 0 if self.blockers else POLL_SECONDS
        while not select.select([self._socket], [], [], timeout)[0]:
            timeout = POLL_SECONDS
            if self._can_block() and (blockers := self._lasting_blockers()):
                if blockers != self.blockers:
                    self._note_wait(blockers)
                return True
        self.blockers = set()
        return False

    def _can_block(self) -> bool:
        return not self.is_probing and (self._inner_pause is not None or len(self._scheduler.active) > 1)

    def _lasting_blockers(self) -> set[int]:
        """Return the statement's blockers, unless they lead to a deadlock, which the server is about to end."""
        direct = reached = self._server.blockers_of(self._pid)
        if direct == {self._server.pid}:
            return direct
        if not self._scheduler.owners_of(direct):
            return set()
        for _ in range(WORKERS + CLIENTS):
            reached = {further for pid in reached for further in self._server.blockers_of(pid)}
        return direct if not reached and self._server.blockers_of(self._pid) == direct else set()

    def _note_wait(self, blockers: set[int]) -> None:
        self.blockers = blockers
        if holders := self._scheduler.owners_of(blockers):
            self._scheduler.report.totals["waits for a lock"] += 1
            self.log(f"(waits for {holders[0].name})")
        else:
            self._scheduler.report.totals["pauses inside a statement"] += 1
            self.log("(paused inside)")
            self.due = self._inner_pause.until

    # ── in the operation's thread ──
    def _run(self, perform: Callable[[], None]) -> None:
        self._resumed.acquire()
        try:
            perform()
        finally:
            self.is_finished = True
            self._suspended.release()

    def _suspend(self) -> None:
        self._suspended.release()
        self._resumed.acquire()

    def reach(self, name: str, *, has_inside: bool = False) -> Pause | None:
        """Begin a step, and pause before it if the program says so. Return the pause inside it, if there is one."""
        self.previous_statement, self.statement = self.statement, name
        self.counts[name] += 1
        pause = self._scheduler.pause_at(self, f"{name} {self.counts[name]}", has_inside=has_inside)
        if pause and not pause.depth:
            self.due = pause.until
            self._suspend()
        self.log(name)
        return pause if pause and pause.depth and has_inside else None

    @contextmanager
    def step(self, name: str, connection: PGconn, *, has_inside: bool) -> Generator[bool]:
        """Surround a statement. Yield whether it is to be paused inside."""
        with self._step_lock:
            self._use(connection)
            pause = self._inner_pause = self.reach(name, has_inside=has_inside and not self.is_probing)
            if pause:
                self._server.hold(self._pid)
                _set_countdown(connection, pause.depth)
            try:
                yield pause is not None
            except Exception as error:
                self._note_if_deadlock(getattr(error, "orig", error))  # SQLAlchemy wraps the driver's errors.
                raise
            finally:
                if pause:
                    self._end_inner_pause()
                    _set_countdown(connection, 0)
                if name == "rollback" or connection.transaction_status != TransactionStatus.INTRANS:
                    self._after_unlocking()

    def await_reply(self, connection: PGconn) -> None:
        """Wait for the server, and let other operations run while the statement is blocked."""
        self._use(connection)
        while self.is_blocked():
            self._suspend()
            if self.is_paused_inside:
                self._end_inner_pause()
                self.log(f"(rest of {self.statement})")

    def _use(self, connection: PGconn) -> None:
        with suppress(psycopg.OperationalError):  # A later run of the job may have ended this session.
            self._socket = connection.socket
            self._pid = connection.backend_pid
            self.pids.add(self._pid)

    def _end_inner_pause(self) -> None:
        if self._inner_pause:
            self._inner_pause = None
            self._server.release(self._pid)

    def _after_unlocking(self) -> None:
        """Let the statements that have waited for this transaction end, so that they do not race with the next one."""
        self._scheduler.may_have_changed = True
        if any(other.blockers for other in self._scheduler.active):
            self._suspend()

    def _note_if_deadlock(self, error: Exception) -> None:
        if isinstance(error, psycopg.errors.DeadlockDetected):
            self.log("(deadlock)")
            self._scheduler.note_deadlock({int(pid) for pid in re.findall(r"Process (\d+)", error.diag.message_detail)})


def _set_countdown(connection: PGconn, points: int) -> None:
    with suppress(psycopg.OperationalError):
        connection.exec_(b"set explorer.countdown = %d" % points)
