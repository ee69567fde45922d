"""Test what a flow's own code reports and receives, given that this code runs again at each wake-up."""

import asyncio
import io
import logging
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from threading import Lock
from typing import Any

import pytest

from relet import App, AsyncFlow, Context, Flow, Job
from relet.logs.output import LineHandler
from relet.store.connections.current import unless_replayed
from relet.testing import Harness
from tests.work.flows.conftest import one_engine


def warnings_of(job: Job[Any]) -> list[str]:
    return [line.message for line in job.logs if line.level == "warning"]


@one_engine
@pytest.mark.parametrize("past", [timedelta(hours=-1), -0.5])
def test_negative_sleep_or_wait_timeout_ends_immediately(app: App, t: Harness, past: timedelta | float):
    @app.task(retry=1)
    def late(flow: Flow) -> object:
        flow.sleep(past)
        return [flow.wait_for("paid", timeout=past)]

    job = late.enqueue()
    t.run_until_idle()
    assert job.result(0) == [None]


def test_flow_keeps_its_latest_progress_while_it_waits(app: App, t: Harness):
    @app.task
    def upload(ctx: Context) -> None:
        ctx.progress(80, "uploaded")

    @app.task
    def application(flow: Flow) -> None:
        flow.progress(50, "waiting for documents")
        flow.sleep("1h")
        flow.sleep("1h", key="more")
        flow.step(upload.call())
        flow.sleep("1h", key="after")
        flow.sleep("1h", key="last")

    job, seen = application.enqueue(), list[object]()
    for _ in range(5):
        t.run_until_idle()
        seen.append(job.progress and (job.progress.percent, job.progress.message))
        t.advance("1h")
    assert seen == [*[(50, "waiting for documents")] * 2, *[(80, "uploaded")] * 2, None]


@one_engine
def test_each_attempt_of_a_step_gets_a_fresh_copy_of_its_serializable_arguments(app: App, t: Harness):
    received, lock = list[list[str]](), Lock()

    @app.task
    def add_gift(items: list[str]) -> None:
        items.append("gift")
        received.append(items)
        if len(received) == 1:
            raise ValueError

    @app.task
    def is_shared(client: Any) -> bool:
        return client is lock

    @app.task
    def order(flow: Flow) -> tuple[list[str], bool]:
        items = ["book"]
        flow.step(add_gift.call(items=items))
        return items, flow.step(is_shared.call(lock))

    job = order.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (job.result(0), received) == ((["book"], True), [["book", "gift"]] * 2)


@one_engine
@pytest.mark.parametrize("in_thread", [False, True])
def test_cost_reported_inside_a_step_function_is_counted_for_every_attempt(app: App, t: Harness, in_thread: bool):
    tries: list[None] = []

    @app.task
    def summarise(flow: Flow) -> None:
        def ask_model() -> None:
            with ThreadPoolExecutor() as pool:
                _ = pool.submit(flow.cost, "1") if in_thread else flow.cost("1")
            tries.append(None)
            if len(tries) < 3:
                raise ValueError

        flow.cost("10")
        flow.step(ask_model)
        flow.sleep("1h")

    job = summarise.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert job.cost == {"USD": 13}


@one_engine
@pytest.mark.parametrize("method", ["wait_for", "step", "now"])
def test_using_an_unawaited_flow_call_in_an_if_condition_fails_the_flow(app: App, t: Harness, method: str):
    paid: list[None] = []

    @app.task(retry=1)
    async def expense(flow: AsyncFlow) -> None:
        calls = {"wait_for": lambda: flow.wait_for("approved"), "step": lambda: flow.step(list), "now": flow.now}
        try:
            if calls[method]():
                paid.append(None)
        except Exception:
            paid.append(None)

    job = expense.enqueue()
    t.run_until_idle()
    assert not paid
    assert f"Write: await flow.{method}(…)" in app.dead.get(job.id).error


@one_engine
def test_log_handler_does_not_repeat_the_log_lines_of_a_flow_on_replay(app: App, t: Harness):
    stream, logger = io.StringIO(), logging.Logger("shop")  # noqa: LOG001  no other handler may see these lines
    logger.addHandler(handler := LineHandler(stream, logging.Formatter(), unless_replayed))

    @app.task
    async def drip(flow: AsyncFlow) -> None:
        logger.warning("begins")
        for day in range(2):
            await asyncio.gather(
                flow.sleep("1d", key=day), flow.step(lambda: logger.warning("step"), name="m", key=day)
            )
            logger.warning("day %s", day)

    drip.enqueue()
    t.run_until_idle(skip_ahead=True)
    handler.close()
    assert stream.getvalue().splitlines() == ["begins", "step", "day 0", "step", "day 1"]


@one_engine
@pytest.mark.parametrize("method", ["step", "run"])
@pytest.mark.parametrize("result", [None, 7])
def test_flow_warns_once_if_an_undo_task_cannot_accept_the_step_result(
    app: App, t: Harness, method: str, result: int | None
):
    @app.task
    def create() -> int | None:
        return result

    @app.task(name="delete")
    def delete(user: int) -> None: ...

    @app.task
    def sign_up(flow: Flow) -> None:
        getattr(flow, method)(create.call(), undo=delete)
        flow.sleep("1d")

    job = sign_up.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert ["delete cannot take the result of create" in line for line in warnings_of(job)] == [True] * (not result)


@one_engine
def test_waiting_for_the_same_event_in_a_loop_fails_with_a_hint_to_use_each(app: App, t: Harness):
    @app.task(retry=1)
    def chat(flow: Flow) -> None:
        while True:
            flow.wait_for("message")

    job = chat.enqueue()
    app.emit("message")
    t.run_until_idle()
    assert "flow.each" in app.dead.get(job.id).error
