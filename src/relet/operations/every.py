"""Every operation, for the doors that offer all of them: HTTP and pages."""

from __future__ import annotations

from types import ModuleType

from relet.operations import (
    access,
    again,
    batches,
    breakers,
    budgets,
    bulk_actions,
    causes,
    cluster,
    costs,
    customers,
    dead,
    flows,
    health,
    jobs,
    keys,
    limits,
    lines,
    queues,
    reorder,
    schedules,
    search,
    status,
    task_stats,
    views,
    webhooks,
    why,
    workers,
)
from relet.operations.operation import AnyOperation, Operation


def _of(subject: ModuleType) -> list[AnyOperation]:
    """Those that a module defines, in its order."""
    return [value for value in vars(subject).values() if isinstance(value, Operation)]


SUBJECTS = (
    status,
    health,
    cluster,
    jobs,
    again,
    reorder,
    search,
    bulk_actions,
    customers,
    task_stats,
    views,
    why,
    dead,
    flows,
    causes,
    queues,
    workers,
    schedules,
    limits,
    lines,
    breakers,
    webhooks,
    costs,
    budgets,
    batches,
    access,
    keys,
)

OPERATIONS: tuple[AnyOperation, ...] = tuple(
    operation for subject in SUBJECTS for operation in (*getattr(subject, "OPERATIONS", ()), *_of(subject))
)

BY_NAME = {operation.name: operation for operation in OPERATIONS}
