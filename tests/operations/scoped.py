"""Run operations as a caller with limited rights, and run bulk actions one step at a time."""

from collections.abc import Sequence
from typing import Any, TypeVar
from uuid import UUID

import pytest

from relet import App
from relet.maintain.admin import AdvanceBulk
from relet.operations import bulk_actions
from relet.operations.operation import Invocation, Operation
from relet.operations.perform import check_permission, convert_input, perform
from relet.operations.python import run_operation
from relet.store.jobs.bulk import BulkReading
from relet.web.visitor import Role, Visitor
from tests.support.loops import repeat_while

T = TypeVar("T")


def run_with_scopes(app: App, scopes: Sequence[str], operation: Operation[T], /, **params: Any) -> T:
    """Run an operation with an admin's token that has only these scopes."""
    visitor = Visitor("ann", Role.ADMIN, "token", scopes)
    check_permission(operation, visitor)
    with app._shared_store.use() as store:
        return perform(
            Invocation(app, store, visitor, app.ids.job()), operation, convert_input(params, operation.input_type)
        )


def start_in_background(app: App, verb: str, **query: Any) -> UUID:
    """Store a bulk action without running any of its steps."""

    def no_open_actions(_store: BulkReading) -> list[bytes]:
        return []

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(BulkReading, "open_bulk_actions", no_open_actions)
        return run_operation(app, bulk_actions.start, verb=verb, **query).id


def run_steps(app: App, action: UUID, while_in: Sequence[str] = ("selecting", "running")) -> None:
    """Run the steps of a bulk action as a worker does, as long as it is in one of these states."""
    for _ in repeat_while(lambda: app.bulk.get(action).state in while_in):
        with app._shared_store.use() as store:
            AdvanceBulk(app.ids).run(store)


def select_only(app: App, verb: str, **query: Any) -> UUID:
    """Start a bulk action, and leave it after it has selected its jobs and before it changes any."""
    action = start_in_background(app, verb, **query)
    run_steps(app, action, while_in=["selecting"])
    return action
