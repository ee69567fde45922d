"""`flow.again` starts a new round, whose child jobs are new work."""

import pytest

from relet import App, Context, Flow
from tests.store.beds import Bed
from tests.work.flows.conftest import BedHarness


def test_child_gets_a_new_idempotency_key_in_each_round(app: App, bed: Bed, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(App, "_uses_override_store", False)  # Only then do children get ids as in production.
    keys: list[str] = []

    @app.task
    def bill(ctx: Context) -> None:
        keys.append(ctx.idempotency_key)

    @app.task
    def monthly(flow: Flow, month: int) -> None:
        flow.run(bill.call())
        flow.sleep("30d")
        if month == 1:
            flow.again(2)

    with BedHarness(app, bed) as t:
        monthly.enqueue(1)
        t.run_until_idle()
        assert app.jobs.delete_all(task=bill) == 1  # An id that is still taken would not be used again in any case.
        t.run_until_idle(skip_ahead=True)
    assert len(set(keys)) == 2
