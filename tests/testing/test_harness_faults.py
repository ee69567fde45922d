"""Test that the harness reports flows that do not survive a fault, and refuses faults that cannot happen."""

from collections.abc import Iterator

import pytest

from relet import App, Flow, Reject, State
from relet.errors import UsageError
from relet.testing import Harness, relet_test


@pytest.fixture
def t() -> Iterator[Harness]:
    with App("sqlite:///:memory:") as app, relet_test(app) as harness:
        yield harness


def test_crash_test_reports_a_flow_that_fails_before_its_first_step(t: Harness) -> None:
    @t.app.task
    def order(flow: Flow, number: int) -> None:
        raise Reject(f"no order {number}")

    with pytest.raises(AssertionError, match=r"before it reached its first step.*no order 7"):
        t.crash_everywhere(order.call(7))


def test_crash_simulation_accepts_a_flow_that_fails_on_purpose(t: Harness) -> None:
    @t.app.task
    def order(flow: Flow) -> None:
        flow.step(lambda: 1, name="check")
        raise Reject("out of stock")

    assert t.crash_everywhere(order) > 1


@pytest.mark.slow
def test_crash_test_of_a_flow_fails_when_an_undo_action_fails(t: Harness) -> None:
    charge = t.app.task(name="charge")(lambda: 100)

    @t.app.task
    def refund(cents: int) -> None:
        raise Reject("no refunds")

    @t.app.task
    def order(flow: Flow) -> None:
        flow.step(charge.call(), name="charge", undo=refund)
        flow.sleep("1h")

    with pytest.raises(AssertionError, match=r"with a cancel .*not all were undone"):
        t.crash_everywhere(order)


def test_simulated_crashes_reveal_a_flow_step_that_is_not_idempotent(t: Harness) -> None:
    charges = []

    def charge() -> None:
        if charges:
            raise Reject("already charged")
        charges.append(100)

    @t.app.task
    def order(flow: Flow) -> str:
        flow.step(charge, name="charge")
        return "paid"

    with pytest.raises(AssertionError, match=r"with a kill before charge .*the state dead.*'paid'"):
        t.crash_everywhere(order, reset=charges.clear)


def test_simulating_a_crash_at_a_step_is_refused_for_a_task_that_is_not_a_flow(t: Harness) -> None:
    send = t.app.task(name="send")(lambda: None)
    job = send.enqueue()
    with pytest.raises(UsageError, match="not a flow"):
        t.crash(send, at="middle")
    with pytest.raises(UsageError, match="not a flow"):
        t.crash_everywhere(send)
    assert t.enqueued(send) == [job]
    assert job.state is State.READY


def test_simulated_crash_during_the_first_flow_step_makes_that_step_run_again(t: Harness) -> None:
    ran = []

    @t.app.task
    def order(flow: Flow) -> None:
        flow.step(lambda: ran.append("charge"), name="charge")
        flow.step(lambda: ran.append("ship"), name="ship")

    order.enqueue()
    t.crash(order, at="mid")
    t.run_until_idle(skip_ahead=True)
    assert ran == ["charge", "charge", "ship"]


def test_error_after_the_timeout_counts_as_a_timeout(t: Harness) -> None:
    @t.app.task(timeout="10s", retry=1)
    def fetch(seconds: int) -> None:
        t.advance(seconds)
        raise ConnectionError("reset")

    jobs = [fetch.enqueue(9), fetch.enqueue(11)]
    t.run_until_idle()
    assert [job.attempts[0].outcome for job in jobs] == ["failure", "timeout"]
