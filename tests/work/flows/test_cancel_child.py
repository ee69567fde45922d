"""Test `flow.cancel`, with which a flow stops a child job that has lost a race."""

import asyncio

import pytest

from relet import App, AsyncFlow, Context, Flow, Reject
from tests.support.flow_check import check_flows
from tests.support.waiting import until
from tests.work.flows.conftest import one_engine, postgres_in_ci


class Delivery:
    """A flow that gives a carrier a day to accept, and otherwise books a courier."""

    def __init__(self, app: App, **child_options) -> None:
        self.effects: dict[str, str] = {}
        """What each step has done, by its idempotency key."""

        @app.task(name="do")
        def do(ctx: Context, what: str) -> str:
            self.effects[ctx.idempotency_key] = what
            return what

        @app.task(name="withdraw")
        def withdraw(ctx: Context, what: str) -> None:
            self.effects[ctx.idempotency_key] = f"no {what}"

        @app.task(name="ask_carrier")
        def ask_carrier(flow: Flow) -> str:
            flow.step(do.call("request"), undo=withdraw)
            if not flow.wait_for("accepted", bool):
                raise Reject("declined")
            return flow.step(do.call("carrier"), name="book", undo=withdraw)

        @app.task(name="deliver")
        async def deliver(flow: AsyncFlow) -> str:
            booking = asyncio.ensure_future(flow.run(ask_carrier.options(**child_options).call()))
            limit = asyncio.ensure_future(flow.sleep("1d"))
            await asyncio.wait([booking, limit], return_when=asyncio.FIRST_COMPLETED)
            limit.cancel()
            booked = await flow.step(do.call("courier")) if await flow.cancel(booking) else booking.result()
            await flow.sleep("1h", key="pickup")
            return booked

        self.child = ask_carrier
        self.flow = deliver

    @property
    def done(self) -> list[str]:
        return sorted(self.effects.values())


def test_sleeping_child_flow_is_cancelled_and_undone(app, t):
    delivery = Delivery(app)
    job = delivery.flow.enqueue()
    t.play("2d")
    app.emit("accepted")
    t.run_until_idle()
    assert (job.result(0), delivery.done) == ("courier", ["courier", "no request", "request"])
    assert t.result(delivery.child).state == "cancelled"


def test_winner_is_not_cancelled(app, t):
    delivery = Delivery(app)
    job = delivery.flow.enqueue()
    t.run_until_idle()
    app.emit("accepted")
    t.run_until_idle(skip_ahead=True)
    assert (job.result(0), delivery.done) == ("carrier", ["carrier", "request"])


def test_child_that_succeeds_after_the_timeout_but_before_the_cancel_counts(app, t):
    delivery = Delivery(app)
    job = delivery.flow.enqueue()
    t.run_until_idle()
    t.advance("2d")
    app.emit("accepted")
    t.run_at_most({delivery.flow: 0})
    t.run_until_idle(skip_ahead=True)
    assert (job.result(0), delivery.done) == ("carrier", ["carrier", "request"])


def test_failure_of_child_reaches_the_flow(app, t):
    delivery = Delivery(app)
    job = delivery.flow.enqueue()
    t.run_until_idle()
    app.emit("accepted", False)
    t.run_until_idle(skip_ahead=True)
    assert (job.state, delivery.done) == ("dead", ["no request", "request"])


def test_child_that_has_not_started_is_cancelled_once(app, t):
    delivery = Delivery(app, delay="3d")
    job = delivery.flow.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (job.result(0), delivery.done) == ("courier", ["courier"])
    assert [child.state for child in t.enqueued(delivery.child)] == ["cancelled"]


def test_child_that_waits_for_its_unique_key_is_never_enqueued(app, t):
    delivery = Delivery(app, unique="carrier")
    holder = delivery.child.options(unique="carrier", delay="30d").enqueue()
    job = delivery.flow.enqueue()
    t.run_until_idle()
    for _ in range(2):
        t.advance("1d")
        t.run_until_idle()
    assert (job.result(0), [child.id for child in t.enqueued(delivery.child)]) == ("courier", [holder.id])


@postgres_in_ci
def test_one_booking_remains_wherever_the_flow_crashes(app, t):
    delivery = Delivery(app)

    def check_bookings(job):
        if job.state == "succeeded":
            assert delivery.done == ["courier", "no request", "request"]

    t.crash_everywhere(delivery.flow, reset=delivery.effects.clear, check=check_bookings)


@one_engine
def test_check_cancels_nothing(app, t):
    delivery = Delivery(app)
    delivery.flow.enqueue()
    t.run_until_idle()
    t.advance("2d")
    assert all(flow.ok for flow in check_flows(app))
    assert t.assert_enqueued(delivery.child).state == "scheduled"


def test_all_unfinished_children_of_a_batch_are_cancelled(app, t):
    @app.task(name="nap")
    def nap(flow: Flow, hours: int) -> None:
        flow.sleep(f"{hours}h")

    @app.task(name="parent")
    async def parent(flow: AsyncFlow) -> bool:
        naps = asyncio.ensure_future(flow.run_all({hours: nap.call(hours) for hours in (1, 3, 4)}))
        await flow.sleep("2h")
        return await flow.cancel(naps)

    job = parent.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert job.result(0) is True
    assert [child.state for child in t.enqueued(nap)] == ["succeeded", "cancelled", "cancelled"]


@one_engine
@pytest.mark.parametrize("at_once", [False, True])
@pytest.mark.parametrize("loser", ["sleep", "wait_for", "run"])
def test_any_flow_method_can_be_cancelled(app, t, loser, at_once):
    child = Delivery(app).child

    @app.task(name="parent")
    async def parent(flow: AsyncFlow) -> bool:
        calls = {
            "sleep": lambda: flow.sleep("1d", key="loser"),
            "wait_for": lambda: flow.wait_for("never"),
            "run": lambda: flow.run(child.call()),
        }
        branch = asyncio.ensure_future(calls[loser]())
        if not at_once:
            await flow.sleep("1h")
        was_cancelled = await flow.cancel(branch)
        await flow.sleep("1h", key="replay")
        return was_cancelled

    job = parent.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert job.result(0) is True
    assert {job.state for job in t.enqueued(child)} <= {"cancelled"}


@one_engine
@pytest.mark.parametrize("wrong", ["gather", "call"])
def test_other_arguments_are_refused(app, t, wrong):
    child = Delivery(app).child

    @app.task(name="parent", retry=1)
    async def parent(flow: AsyncFlow) -> None:
        await flow.cancel(asyncio.gather(flow.run(child.call())) if wrong == "gather" else child.call())

    parent.enqueue()
    t.run_until_idle()
    assert "flow.cancel takes an asyncio task" in t.result(parent).error


@pytest.mark.slow
@pytest.mark.parametrize("has_undo", [False, True])
def test_running_job_is_stopped_unless_it_has_an_undo(tmp_path, has_undo):
    app = App(f"sqlite:///{tmp_path}/jobs.db")
    may_finish = []

    @app.task(name="convert")
    async def convert() -> None:
        await app.aemit("started")
        while not may_finish:  # noqa: ASYNC110  the test's thread sets it
            await asyncio.sleep(0.01)

    @app.task(name="remove")
    def remove(_result: None) -> None: ...

    @app.task(name="parent")
    async def parent(flow: AsyncFlow) -> bool:
        conversion = asyncio.ensure_future(flow.run(convert.call(), undo=remove if has_undo else None))
        await flow.wait_for("started")
        return await flow.cancel(conversion)

    with app, app.worker():
        job = parent.enqueue()
        if has_undo:
            until(lambda: job.info().error == "waits for job convert")
            may_finish.append(True)
        assert job.result(30) is not has_undo
