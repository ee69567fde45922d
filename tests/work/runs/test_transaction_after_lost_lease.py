"""A task that has lost its lease cannot open `ctx.transaction()`, which would take locks for writes that never commit."""

import pytest

from relet import App, Context
from relet.errors import LeaseLost
from relet.testing import Harness
from tests.work.flows.conftest import app, bed, flows_postgres, t

__all__ = ["app", "bed", "flows_postgres", "t"]


@pytest.mark.parametrize("task", ["blocking", "async"])
def test_transaction_block_is_not_entered_after_the_lease_is_lost(app: App, t: Harness, task: str) -> None:
    entered: list[int] = []
    refused: list[int] = []

    def blocking(ctx: Context) -> None:
        try:
            with ctx.transaction():
                entered.append(ctx.epoch)
        except LeaseLost:
            refused.append(ctx.epoch)

    async def awaiting(ctx: Context) -> None:
        try:
            async with ctx.transaction():
                entered.append(ctx.epoch)
        except LeaseLost:
            refused.append(ctx.epoch)

    pay = app.task(name="pay")(blocking if task == "blocking" else awaiting)
    pay.enqueue()
    t.zombie(pay)
    assert (entered, refused) == ([2], [1])
