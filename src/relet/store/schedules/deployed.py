"""Compare the stored routines with the code that the live workers run.

A routine's row outlives the code that declared it. The routine is *dormant* while its queue has live workers and none
of them declares it. That state is never stored, so the routine goes on as soon as its code is back.
"""

from __future__ import annotations

import json
from typing import NamedTuple

from relet.rules.monitoring.run_conditions import serves
from relet.rules.schedules.schedule import Schedule, ScheduleKind
from relet.runtime.forksafe import cached_property
from relet.store.db.db_connection import Tx


class _WorkerGroup(NamedTuple):
    """Live workers that have the same code and queues."""

    first_name: str
    queues: frozenset[str]
    tasks: frozenset[str]
    routines: frozenset[str] | None
    is_leaving: bool

    def declares(self, routine: Schedule) -> bool:
        """Return whether the workers declare the routine. If they report no routines, knowing its task counts."""
        return routine.task in self.tasks if self.routines is None else routine.name in self.routines


class DeployedCode:
    """The tasks and routines of the live workers. They are read when first needed, at most once."""

    def __init__(self, tx: Tx) -> None:
        self._tx = tx

    def is_dormant(self, schedule: Schedule) -> bool:
        """Return whether this is a routine whose queue has live workers, of which none declares it."""
        if schedule.kind is not ScheduleKind.ROUTINE:
            return False
        groups = self._serving(schedule.queue)
        return bool(groups) and not any(group.declares(schedule) for group in groups)

    def knows(self, task: str, queue: str) -> bool:
        """Return whether a live worker of the queue has this task."""
        return any(task in group.tasks for group in self._serving(queue))

    def declaring_worker(self, routine: Schedule) -> str | None:
        """Return the name of a live worker of any queue that declares the routine, if there is one."""
        return min((group.first_name for group in self._groups if group.declares(routine)), default=None)

    def _serving(self, queue: str) -> list[_WorkerGroup]:
        # A worker that is shutting down takes no new jobs, so its code counts only until its successor has started.
        groups = [group for group in self._groups if serves(group.queues, queue)]
        return [group for group in groups if not group.is_leaving] or groups

    @cached_property
    def _groups(self) -> list[_WorkerGroup]:
        return [
            _WorkerGroup(
                name, _names(queues), _names(tasks), None if routines is None else _names(routines), bool(verb)
            )
            for name, queues, tasks, routines, verb in self._tx.all("deployed_code")
        ]


def _names(text: str) -> frozenset[str]:
    return frozenset(json.loads(text))
