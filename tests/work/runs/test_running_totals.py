"""Test that the amounts which a run reports for one subject add up to one stored entry, and count exactly once."""

import time
from decimal import Decimal

import pytest

from relet import App, Context, Flow
from relet.testing import relet_test


def count_rows(ctx: Context, rows: int) -> None:
    for n in range(rows):
        ctx.usage(rows=1)
        ctx.cost("0.01", model=f"model-{n % 2}")
        if n % 100 == 0:
            time.sleep(0.25)  # The worker saves what it has so far.


def count_rows_in_transaction(ctx: Context, rows: int) -> None:
    count_rows(ctx, rows // 2)
    ctx.transaction()
    for n in range(rows // 2):
        ctx.usage(rows=1)
        ctx.cost("0.01", model=f"model-{n % 2}")


@pytest.mark.slow
@pytest.mark.parametrize("function", [count_rows, count_rows_in_transaction])
def test_loop_stores_one_entry_for_each_subject(shared_url: str, function):
    with App(shared_url) as app:
        task = app.task(function)
        with app.worker(poll="50ms"):
            job = task.enqueue(300)
            job.result("45s")

        assert [(entry.kind, entry.amount) for entry in job.usage] == [
            ("rows", 300),
            ("cost", Decimal("1.50")),
            ("cost", Decimal("1.50")),
        ]
        assert app.costs.total() == {"rows": 300, "USD": 3}


def test_replay_does_not_add_to_the_totals():
    app = App("sqlite:///:memory:")

    @app.task
    def count(flow: Flow) -> None:
        for day in range(3):
            for _ in range(5):
                flow.usage(rows=1)
            flow.sleep("1d", key=day)

    with relet_test(app) as t:
        job = count.enqueue()
        t.play("4d")
        assert [entry.amount for entry in job.usage] == [5, 5, 5]


def test_sum_that_is_too_large_for_one_entry_begins_another():
    app = App("sqlite:///:memory:")

    @app.task
    def count(ctx: Context) -> None:
        for amount in (10**15, 1, 1):
            ctx.usage(atoms=amount)

    with relet_test(app) as t:
        job = count.enqueue()
        t.run_until_idle()
        assert [entry.amount for entry in job.usage] == [10**15, 2]
