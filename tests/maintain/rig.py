"""Runs maintenance tasks without a thread, and makes the database refuse chosen rows."""

from contextvars import copy_context
from random import Random
from typing import Any

from relet.clock import ManualClock
from relet.job.job import NewJob
from relet.maintain.protocol import MaintenanceTask
from relet.maintain.runner import MaintenanceRunner
from relet.store.connections.connectivity import Connectivity
from tests.store.beds import Bed, PostgresBed

REFUSAL = "refused by the test"
DAMAGED = '{"damaged": 1e999}'


class Rig:
    """A store, and a maintenance runner with a connection of its own."""

    def __init__(self, bed: Bed) -> None:
        self.bed = bed
        self.store = bed.open()
        self.clock = ManualClock()
        self.events: list[tuple[str, dict[str, Any]]] = []
        self._runners: dict[str, MaintenanceRunner] = {}
        self._repairs: list[str] = []

    def emit(self, event: str, /, **fields: Any) -> None:
        self.events.append((event, fields))

    def work(self, *, again: bool) -> None:
        """Do nothing. This replaces the callback that wakes the worker."""

    def named(self, event: str) -> list[dict[str, Any]]:
        return [fields for name, fields in self.events if name == event]

    def failed_items(self) -> list[str]:
        return [fields["item"] for fields in self.named("maintenance.item_failed")]

    def runner(self, *tasks: MaintenanceTask) -> MaintenanceRunner:
        return MaintenanceRunner(
            tasks, self.bed.open, self.clock, Random(1), Connectivity(self.clock, self.emit), self.emit
        )

    def run(self, task: MaintenanceTask) -> int | None:
        """Run the task once, and return the delay that it asks for."""
        if task.name not in self._runners:
            self._runners[task.name] = self.runner(task)
        return copy_context().run(self._runners[task.name].run_once, task)

    def run_until_idle(self, task: MaintenanceTask) -> None:
        """Run the task for as long as it asks to run again at once."""
        for _ in range(30):
            delay_us = self.run(task)
            if delay_us is None or delay_us >= 100_000:
                return
        raise AssertionError(f"{task.name} is in a busy loop")

    def advance(self, us: int) -> None:
        self.clock.advance(us)
        self.bed.advance(us)

    def count(self, rows: str) -> int:
        """Count the rows of a table, for example `waiting where told = 0`."""
        return self.bed.rows(f"select count(*) from relet.{rows}")[0][0]

    def enqueue_untied(self, *jobs: NewJob) -> None:
        """Enqueue in a transaction, which leaves the rest to maintenance."""
        transaction = self.store.begin()
        transaction.store.enqueue(jobs)
        transaction.commit()

    def refuse(self, operation: str, table: str, column: str, value: bytes | str, code: str = "P0001") -> None:
        """Add a trigger that raises for rows with this value. `code` is the SQLSTATE on PostgreSQL."""
        literal = self.bed.literal(value) if isinstance(value, bytes) else f"'{value}'"
        condition = f"{'old' if operation == 'delete' else 'new'}.{column} = {literal}"
        name = f"refusal_{len(self._repairs)}"
        trigger = f"create trigger {name} before {operation} on relet.{table} for each row when ({condition})"
        if isinstance(self.bed, PostgresBed):
            body = f"begin raise exception '{REFUSAL}' using errcode = '{code}'; end"
            self.bed.rows(f"create function {name}() returns trigger language plpgsql as $$ {body} $$")
            self.bed.rows(f"{trigger} execute function {name}()")
            self._repairs.append(f"drop function {name} cascade")
        else:
            self.bed.rows(f"{trigger} begin select raise(abort, '{REFUSAL}'); end")
            self._repairs.append(f"drop trigger {name}")

    def damage(self, table: str, column: str, where: str) -> None:
        """Overwrite a column of one row with JSON that the database accepts and Relet cannot read."""
        ((before,),) = self.bed.rows(f"select {column} from relet.{table} where {where}")
        self.bed.rows(f"update relet.{table} set {column} = '{DAMAGED}' where {where}")
        self._repairs.append(f"update relet.{table} set {column} = '{before}' where {column} = '{DAMAGED}'")

    def repair(self) -> None:
        """Remove every trigger, and restore every damaged row."""
        while self._repairs:
            self.bed.rows(self._repairs.pop())
