"""Test the keys that a flow hands out, and the events that it shares with its children."""

from collections.abc import Iterator

import pytest

from relet import App, AsyncFlow, Flow, chain
from relet.errors import UsageError
from relet.testing import Harness, relet_test


@pytest.fixture
def t() -> Iterator[Harness]:
    with App("sqlite:///:memory:") as app, relet_test(app) as harness:
        yield harness


def test_round_id_of_a_flow_changes_when_it_restarts_but_not_when_it_sleeps(t: Harness) -> None:
    keys = []

    @t.app.task
    def bill(flow: Flow, month: int) -> None:
        keys.append(flow.round_id)
        flow.sleep("1h")
        if month < 3:
            flow.again(month + 1)

    bill.enqueue(1)
    t.run_until_idle(skip_ahead=True)
    assert keys[::2] == keys[1::2]
    assert len(set(keys)) == 3


def test_two_loops_in_one_flow_keep_separate_step_results(t: Harness) -> None:
    """Each loop has its own key."""

    @t.app.task
    def upper(text: str) -> str:
        return text.upper()

    @t.app.task
    def chat(flow: Flow) -> list[str]:
        return [
            turn.step(upper.call(text))
            for name in ("ann", "bob")
            for turn, text in flow.each(name, str, idle="1m", key=name)
        ]

    job = chat.enqueue()
    t.app.emit("ann", "hello")
    t.app.emit("bob", "bye")
    t.run_until_idle(skip_ahead=True)
    assert job.result(0) == ["HELLO", "BYE"]


@pytest.mark.parametrize(("share_events", "received"), [(True, True), (False, False)])
def test_async_flow_can_choose_to_pass_earlier_events_to_its_child_flow(
    t: Harness, share_events: bool, received: bool
) -> None:
    @t.app.task
    def child(flow: Flow) -> bool | None:
        return flow.wait_for("approved", bool)

    @t.app.task
    async def parent(flow: AsyncFlow) -> bool | None:
        await flow.sleep("1h")
        return await flow.run(child.call(), share_events=share_events)

    job = parent.enqueue()
    t.app.emit("approved", True)
    t.run_until_idle(skip_ahead=True)
    t.app.emit("approved", False)
    t.run_until_idle()
    assert job.result(0) is received


def test_chain_cannot_pass_a_job_result_to_a_flow(t: Harness) -> None:
    first = t.app.task(name="first")(lambda: 1)

    @t.app.task
    def order(flow: Flow, number: int) -> None: ...

    with pytest.raises(UsageError, match="it is a flow"):
        chain(first.call(), order.partial()).enqueue()
    t.refute_enqueued(first)


@pytest.mark.parametrize("name", ["", 7])
def test_event_name_must_be_a_non_empty_string(t: Harness, name) -> None:
    with pytest.raises(UsageError):
        t.app.emit(name)
