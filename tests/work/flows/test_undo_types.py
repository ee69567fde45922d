"""An undo must be able to take the result of its step."""

from decimal import Decimal

import pytest

from relet import App, Flow
from relet.testing import relet_test


@pytest.mark.parametrize(
    ("result", "hint", "fits"),
    [
        ("pay-1", int, False),
        ({"id": 1}, str, False),
        ("pay-1", str, True),
        (5, float, True),
        (5, Decimal, True),
        ("pay-1", str | int, True),
    ],
)
def test_undo_that_cannot_take_the_result_is_refused_before_the_step(result, hint, fits):
    app = App()
    charged = []

    def charge():
        charged.append(result)
        return result

    def refund(payment) -> None: ...

    charge.__annotations__["return"] = type(result)
    refund.__annotations__["payment"] = hint
    step, undo = app.task(charge), app.task(refund)

    @app.task(max_attempts=1)
    def order(flow: Flow) -> None:
        flow.step(step.call(), undo=undo)

    with relet_test(app, errors="ignore") as t:
        job = order.enqueue()
        t.run_until_idle()
        assert (job.state, len(charged)) == (("succeeded", 1) if fits else ("dead", 0))
        assert ("has another type" in (job.info().error or "")) != fits
