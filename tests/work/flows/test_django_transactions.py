"""Test flows whose own code writes through Django, or opens a Django transaction around their steps."""

from contextlib import nullcontext
from pathlib import Path

import pytest
from asgiref.sync import sync_to_async
from django.db import connection, transaction

from relet import App, AsyncFlow, Flow
from relet.contrib.django import url
from relet.errors import JobFailed
from relet.testing import relet_test
from tests.app.test_django import app, orders, place_order, project, use_database
from tests.support.waiting import until

__all__ = ["app", "project"]
pytestmark = pytest.mark.slow
REFUSAL = "is inside a transaction of the flow's own code"


@pytest.mark.parametrize("opener", ["flow", "step", "test"])
def test_only_the_flows_own_transaction_holds_it(app: App, opener: str):
    def block(owner: str):
        return transaction.atomic() if owner == opener else nullcontext()

    def book() -> None:
        with block("step"):
            place_order()

    @app.task
    def transfer(flow: Flow) -> None:
        with block("flow"):
            flow.step(book, key="debit")
            flow.step(book, key="credit")
        flow.sleep("1d")

    with block("test"), relet_test(app) as t:
        job = transfer.enqueue()
        t.run_until_idle(skip_ahead=True)
        assert (job.state, orders()) == (("dead", 0) if opener == "flow" else ("succeeded", 2))
        assert (REFUSAL in (job.info().error or "")) == (opener == "flow")


@pytest.mark.parametrize(
    ("mode", "call", "error"),
    [
        (None, "step", REFUSAL),
        ("IMMEDIATE", "step", REFUSAL),
        *((None, call, r"inside transaction\.atomic\(\), which holds") for call in ("sleep", "start", "wait_for")),
    ],
)
def test_flow_that_would_wait_for_its_own_sqlite_lock_dies_at_once(tmp_path: Path, mode, call, error):
    use_database(ENGINE="django.db.backends.sqlite3", NAME=str(tmp_path / "d.db"), OPTIONS={"transaction_mode": mode})
    connection.cursor().execute("create table orders (id integer)")
    ran: list[str] = []
    with App(url()) as app:
        refund = app.task(name="refund")(lambda _: ran.append("refund"))

        @app.task
        def charge() -> None: ...

        @app.task
        def book() -> None:
            ran.append("book")

        @app.task
        def transfer(flow: Flow) -> None:
            flow.step(charge.call(), undo=refund)
            with transaction.atomic():
                if mode is None:
                    place_order()  # relet: ok
                getattr(flow, call)({"sleep": "1d", "wait_for": "paid"}.get(call, book.call()))

        job = transfer.enqueue()
        with app.worker(), pytest.raises(JobFailed, match=error) as failure:
            job.result("60s")

        assert (ran, orders(), failure.value.attempts) == ([], 0, 1)
        assert app.flows.show(job.id).flow.undo_state == "waiting"


@pytest.mark.parametrize("is_marked", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
def test_write_in_the_flows_own_code_is_not_repeated_unless_it_is_marked(app: App, is_async: bool, is_marked: bool):
    hidden = {"sync": place_order, "async": sync_to_async(place_order)}  # The source check cannot follow these.

    def credit(flow: Flow) -> None:
        if is_marked:
            hidden["sync"]()  # relet: ok
        else:
            hidden["sync"]()
        flow.wait_for("approved")

    async def async_credit(flow: AsyncFlow) -> None:
        if is_marked:
            await hidden["async"]()  # relet: ok
        else:
            await hidden["async"]()
        await flow.wait_for("approved")

    job = app.task(async_credit if is_async else credit).enqueue()
    with app.worker():
        until(lambda: job.attempts)
        app.emit("approved")
        until(lambda: job.state in ("succeeded", "dead"))
    assert (job.state, orders()) == (("succeeded", 2) if is_marked else ("dead", 1))
