"""A task or step that has started is never repeated because of a result that another version of the code has written."""

from typing import Any

import pytest

from relet import App, Context, Flow
from relet.testing import Harness
from tests.work.flows.conftest import one_engine
from tests.work.flows.test_newer_code import NewKind, NewRefund, OldKind, OldModel, OldRefund, deploy, planner


@one_engine
@pytest.mark.parametrize("reader", ["parents", "handle", "step"])
@pytest.mark.parametrize(
    ("old", "value", "expected"),
    [
        (OldRefund, NewRefund(5, True), "Refund(amount=5)"),
        (OldModel, NewRefund(5, True), "PayloadError"),
        (OldKind, NewKind.sepa, "PayloadError"),
    ],
)
def test_task_that_reads_a_newer_result_runs_once(
    app: App, t: Harness, reader: str, old: Any, value: Any, expected: str
):
    mails = []
    parent = planner(app, type(value), value).enqueue()
    t.run_until_idle()
    plan = planner(app, old, None)

    def parents(ctx: Context) -> str:
        mails.append("sent")
        return repr(ctx.parents[0].result)

    def handle() -> str:
        mails.append("sent")
        return repr(app.job(parent.id, plan).result())

    def step(flow: Flow) -> str:
        return flow.step(handle, retry=1)

    function = {"parents": parents, "handle": handle, "step": step}[reader]
    job = deploy(app, "read", function).options(after=parent).enqueue()
    t.play("2h")

    assert mails == ["sent"]
    assert expected in (job.info().result or job.info().error)
