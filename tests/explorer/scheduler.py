"""Decide which operation runs next, and notice stalls and deadlocks.

Only one operation runs at a time: the one with the earliest due position that does not wait for a lock. This is PCT
scheduling (Burckhardt and others, 2010), with the due position as the priority.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial

from tests.explorer.execution import APPLICATION, Execution
from tests.explorer.pauses import RandomPauses
from tests.explorer.process import Process
from tests.explorer.program import Operation, Pause
from tests.explorer.report import Report
from tests.explorer.server import Server
from tests.support.units import MS


class Scheduler:
    """Interleaves the operations of one program."""

    def __init__(
        self, server: Server, processes: Sequence[Process], report: Report, pauses: RandomPauses | None
    ) -> None:
        self.server = server
        self.report = report
        self.may_have_changed = False
        """Whether a transaction has ended since the store was last checked."""
        self._processes = processes
        self._random_pauses = pauses
        self._position = 0.0
        self._queued: list[Operation] = []
        """The operations that have not started. They may have to wait for a free process."""

    @property
    def active(self) -> list[Execution]:
        return [process.execution for process in self._processes if process.execution]

    def owners_of(self, pids: set[int]) -> list[Execution]:
        return [execution for execution in self.active if execution.pids & pids]

    def run(self, operations: Iterable[Operation], check_store: Callable[[], None]) -> None:
        """Run the operations to their end. Each is taken as late as possible, so that it can be drawn to fit."""
        source = iter(operations)
        while True:
            self._await_blocked_statements()
            self._check_for_stalls()
            if self.may_have_changed:
                self.may_have_changed = False
                check_store()
            choices = self._choices()
            if self._needs_operation([due for due, _ in choices]) and (operation := next(source, None)):
                self.report.program.append(operation)
                self._queued.append(operation)
            elif choices:
                due, proceed = min(choices, key=lambda choice: choice[0])
                self._position = max(self._position, due)
                self.server.advance(MS)
                proceed()
            elif not self.active:
                return

    def _await_blocked_statements(self) -> None:
        """Wait until the server is at rest. A statement that gets its lock may in turn release others."""
        while not all(execution.is_blocked() for execution in self.active if execution.blockers):
            self.may_have_changed = True

    def _choices(self) -> list[tuple[float, Callable[[], None]]]:
        """Return the ways to proceed, each with the position at which it is due."""
        choices = [
            (self._due_position(process.execution), partial(self._resume, process))
            for process in self._processes
            if process.execution and not self.owners_of(process.execution.blockers)
        ]
        for operation in self._queued:
            free = [each for each in self._processes if each.execution is None and each.can_perform(operation)]
            if free:
                choices.append((operation.at, partial(self._start, operation, free[0])))
        return choices

    def _due_position(self, execution: Execution) -> float:
        may_hurry = self._random_pauses is not None and self._random_pauses.end_for_waiters
        is_awaited = any(other.blockers & execution.pids for other in self.active)
        return -1 if may_hurry and is_awaited else execution.due

    def _needs_operation(self, dues: list[float]) -> bool:
        return not dues or (not self._queued and min(dues) > self.report.program[-1].at + 1)

    def _start(self, operation: Operation, process: Process) -> None:
        self._queued.remove(operation)
        process.execution = Execution(operation, partial(process.perform_and_report, operation), self)
        if len(self.active) >= 3:
            self.report.totals["programs with three operations at once"] = 1
        self._resume(process)

    def _resume(self, process: Process) -> None:
        process.execution.resume()
        if process.execution.is_finished:
            process.execution = None

    def pause_at(self, execution: Execution, place: str, *, has_inside: bool) -> Pause | None:
        """Return the operation's pause at this place. A random pause becomes part of the program."""
        operation = execution.operation
        self.report.totals["statements"] += 1
        self.report.places.setdefault(operation.at, []).append(place)
        if self._random_pauses and (pause := self._random_pauses.draw(execution, place, self._position, has_inside)):
            operation.pauses[place] = pause
        return operation.pauses.get(place)

    def _check_for_stalls(self) -> None:
        for execution in self.active:
            if execution.duty:
                for cause in self._open_transactions_ahead_of(execution, (execution,)):
                    self.report.add_finding(f"stall: {execution.duty} waits in {execution.statement} for {cause}")

    def _open_transactions_ahead_of(self, waiter: Execution, chain: tuple[Execution, ...]) -> Iterator[str]:
        """Describe each chain of waits that ends at the application's own code."""
        for holder in self.owners_of(waiter.blockers):
            if holder.statement == APPLICATION:
                owner = "a checkpoint" if holder.previous_statement == "value_write" else holder.operation.kind
                yield f"the open transaction of {owner}"
            elif holder not in chain:
                for cause in self._open_transactions_ahead_of(holder, (*chain, holder)):
                    yield f"{_describe(holder)}, which waits for {cause}"

    def note_deadlock(self, pids: set[int]) -> None:
        self.report.add_finding(f"deadlock: {', '.join(sorted(map(_describe, self.owners_of(pids))))}")


def _describe(execution: Execution) -> str:
    operation = execution.operation
    subject = "a transaction" if getattr(operation, "tx", None) else execution.duty or operation.kind
    return f"{subject} in {execution.statement}"
