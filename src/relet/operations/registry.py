"""List every operation, for the interfaces that offer all of them, such as the HTTP API and the dashboard."""

from __future__ import annotations

from importlib import import_module
from types import ModuleType

from relet.operations.operation import AnyOperation, Operation


def _operations_in(subject: ModuleType) -> list[AnyOperation]:
    """Return the operations that a module defines, in definition order."""
    return [value for value in vars(subject).values() if isinstance(value, Operation)]


_MODULE_NAMES = (
    "status",
    "health",
    "cluster",
    "jobs",
    "rerun",
    "reorder",
    "bulk_actions",
    "customers",
    "erasure",
    "task_stats",
    "views",
    "why",
    "dead",
    "flows",
    "causes",
    "queues",
    "workers",
    "schedules",
    "limits",
    "lines",
    "breakers",
    "webhooks",
    "alerts",
    "costs",
    "budgets",
    "batches",
    "access",
    "keys",
)
SUBJECTS = tuple(import_module(f"relet.operations.{name}") for name in _MODULE_NAMES)

OPERATIONS: tuple[AnyOperation, ...] = tuple(
    operation for subject in SUBJECTS for operation in (*getattr(subject, "OPERATIONS", ()), *_operations_in(subject))
)

BY_NAME = {operation.name: operation for operation in OPERATIONS}
