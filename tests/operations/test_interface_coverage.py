"""Every operation is available through every interface, and all interfaces share the same result classes."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

from relet.operations import registry
from relet.operations.operation import Operation
from relet.operations.registry import OPERATIONS
from relet.records import DeadJob, QueueInfo, ShareInfo
from relet.records.record import OPENAPI_NAMES, Record
from relet.store.port import rows

PACKAGE = Path(registry.__file__).parents[1]


def all_operations() -> Iterator[tuple[str, str, Operation[object]]]:
    """Yield the module name, variable name and object of each operation.

    Routines and schedules share one definition of their operations.
    """
    for subject in registry.SUBJECTS:
        place = subject.__name__.rpartition(".")[2]
        for name, value in vars(subject).items():
            if isinstance(value, Operation):
                yield place, name, value


def used_in(package: str) -> set[tuple[str, str]]:
    """Return the module and variable names of the operations that the code of a package refers to."""
    found: set[tuple[str, str]] = set()
    for file in (PACKAGE / package).rglob("*.py"):
        tree = ast.parse(file.read_text("utf-8"))
        modules: dict[str, str] = {}
        for node in ast.walk(tree):
            if isinstance(node, ast.ImportFrom) and node.module == "relet.operations":
                modules |= {alias.asname or alias.name: alias.name for alias in node.names}
            elif isinstance(node, ast.ImportFrom) and (node.module or "").startswith("relet.operations."):
                found |= {(str(node.module).rpartition(".")[2], alias.name) for alias in node.names}
        for node in ast.walk(tree):
            if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id in modules:
                found.add((modules[node.value.id], node.attr))
    return found


ALTERNATIVES = {
    "app": {
        "jobs.enqueue": "task.enqueue",
        "jobs.show": "job.info, job.history, job.logs",
        "jobs.read": "job.read",
        "jobs.search": "app.jobs.list(text=…)",
        "tasks.list": "app.tasks",
        "cluster.health": "app.cluster_health, which also answers without a store",
        "status.whoami": "app._audit_user",
    },
    "cli": {
        "jobs.read": "relet jobs show",
        "jobs.search": "relet jobs ls --text",
        "queues.show": "relet queues limit, without a limit",
        "health.doctor": "relet doctor, which also answers without a store",
        "cluster.health": "relet cluster health, which also answers without a store",
        "tasks.list": "nothing to ask: it lists the code around a server",
        "status.whoami": "nothing to ask: nobody signs in",
    },
}
"""The operations that an interface does not call, each with its alternative or the reason why it needs none."""


@pytest.mark.slow
@pytest.mark.parametrize("room", ["app", "cli"])
def test_every_operation_is_available_in_the_python_api_and_on_the_command_line(room: str) -> None:
    used = used_in(room)
    offered = {one.name for place, name, one in all_operations() if (place, name) in used}
    names = {one.name for _, _, one in all_operations()}
    assert len(names) > 100
    assert {name for name in names if not {name, f"{name}-matching"} & offered} == set(ALTERNATIVES[room])


@pytest.mark.parametrize(
    ("row", "record", "renamed"),
    [
        (rows.QueueRow, QueueInfo, {"resume_at", "max_wait_us", "counts_calls"}),
        (rows.ShareRow, ShareInfo, set[str]()),
        (rows.DeadRow, DeadJob, {"job_id", "epoch", "attempt"}),
    ],
    ids=["queue", "share", "dead"],
)
def test_a_public_result_class_has_every_field_of_the_database_row_it_represents(
    row: type, record: type[Record], renamed: set[str]
) -> None:
    assert set(row.__annotations__) - set(record.__struct_fields__) == renamed


def records(kind: type[Record] = Record) -> Iterator[type[Record]]:
    for one in kind.__subclasses__():
        yield one
        yield from records(one)


def test_every_operation_returns_a_result_class_with_a_unique_openapi_name() -> None:
    """The HTTP API and Python return the same classes, and no two classes share an OpenAPI name."""
    names = [OPENAPI_NAMES.get(one.__name__, one.__name__) for one in records()]
    assert len(names) == len(set(names))
    for operation in OPERATIONS:
        assert issubclass(operation.result_type, Record), operation.name
