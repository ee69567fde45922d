"""Decide which child process an idle worker keeps, and when it starts one ahead of the next job."""

from __future__ import annotations

from collections.abc import Iterable

from relet.work.executors.child_process import ChildBounds, ChildProcess
from relet.work.executors.child_protocol import TaskAddress


class WarmChild:
    """Remembers what the latest jobs needed, so that the pool can replace its last child.

    Each child that has proved to work allows one replacement. An import that fails or crashes is therefore not repeated
    until the next job arrives.
    """

    def __init__(self) -> None:
        self._bounds: ChildBounds | None = None
        self._tasks: dict[ChildBounds, dict[str, TaskAddress]] = {}
        """For each set of limits, one task of each module that has run with them."""

    def record_job(self, bounds: ChildBounds, task: TaskAddress) -> None:
        """Record that a child with these limits has imported this task and started its job."""
        if bounds.reusable:
            self._tasks.setdefault(bounds, {})[task.module] = task
            self.allow_replacement(bounds)

    def allow_replacement(self, bounds: ChildBounds) -> None:
        self._bounds = bounds

    def is_missing(self, children: Iterable[ChildProcess]) -> bool:
        """Return whether to start a child, because none of these can run another job, now or after its current one."""
        return self._bounds is not None and not any(
            child.bounds.reusable and (child.is_idle or child.run is not None) for child in children
        )

    def take_replacement(self) -> tuple[ChildBounds, tuple[TaskAddress, ...]]:
        """Return the limits of the missing child, and the tasks that it should import."""
        bounds, self._bounds = self._bounds, None
        assert bounds is not None
        return bounds, tuple(self._tasks[bounds].values())


def child_to_keep(children: Iterable[ChildProcess]) -> ChildProcess | None:
    """Return the idle child that was used last."""
    return max((child for child in children if child.is_idle), key=lambda child: child.idle_since or 0, default=None)
