"""Test flows whose own code opens a Django transaction around their steps."""

from contextlib import nullcontext
from pathlib import Path

import pytest
from django.db import connection, transaction

from relet import App, Flow
from relet.contrib.django import url
from relet.errors import JobFailed
from relet.testing import relet_test
from tests.app.test_django import app, orders, place_order, project, use_database
from tests.work.flows.test_replayed_code import warnings_of

__all__ = ["app", "project"]
pytestmark = pytest.mark.slow
WARNING = "This flow runs a step inside transaction.atomic()"


def warned(job) -> list[str]:
    return [line.partition(". ")[0] for line in warnings_of(job)]


@pytest.mark.parametrize("opener", ["flow", "step", "test"])
def test_only_the_flows_own_transaction_warns(app: App, opener: str):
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
        assert (job.state, orders(), warned(job)) == ("succeeded", 2, [WARNING] * (opener == "flow"))


def test_steps_that_take_no_sqlite_lock_still_finish_in_a_transaction(app: App):
    @app.task
    def report(flow: Flow) -> int:
        with transaction.atomic():
            if connection.vendor == "postgresql":
                place_order()
            return flow.step(orders)

    with app.worker():
        job = report.enqueue()
        assert job.result("60s") == orders()
    assert warned(job) == [WARNING]


@pytest.mark.parametrize(
    ("mode", "writer", "call", "steps_run"),
    [
        (None, "step", "step", 1),
        (None, "flow", "step", 0),
        ("IMMEDIATE", None, "step", 0),
        (None, "flow", "sleep", 0),
        (None, "flow", "start", 0),
        (None, "flow", "wait_for", 0),
    ],
)
def test_flow_that_would_wait_for_its_own_sqlite_lock_dies_at_once(tmp_path: Path, mode, writer, call, steps_run):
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
            if writer == "step":
                place_order()

        @app.task
        def transfer(flow: Flow) -> None:
            flow.step(charge.call(), undo=refund)
            with transaction.atomic():
                if writer == "flow":
                    place_order()
                getattr(flow, call)({"sleep": "1d", "wait_for": "paid"}.get(call, book.call()))

        job = transfer.enqueue()
        with app.worker(), pytest.raises(JobFailed, match=r"inside transaction\.atomic\(\), which holds") as failure:
            job.result("60s")

        assert (ran, orders(), failure.value.attempts) == (["book"] * steps_run, 0, 1)
        assert app.flows.show(job.id).flow.undo_state == "waiting"


def test_transaction_on_another_sqlite_file_only_warns(tmp_path: Path):
    use_database(ENGINE="django.db.backends.sqlite3", NAME=str(tmp_path / "django.db"))
    connection.cursor().execute("create table orders (id integer)")
    with App(f"sqlite:///{tmp_path}/jobs.db") as app:

        @app.task
        def transfer(flow: Flow) -> None:
            with transaction.atomic():
                flow.step(place_order)

        with app.worker():
            job = transfer.enqueue()
            job.result("60s")
        assert (orders(), warned(job)) == (1, [WARNING])
