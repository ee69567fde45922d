"""Test that errors of the flow engine fail the attempt, and that the flow's code cannot catch them."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import pytest
from msgspec.structs import replace

from relet import App, AsyncFlow, Flow
from relet.testing import Harness, relet_test
from tests.work.flows.conftest import one_engine


def number() -> int:
    return 1


def words() -> list[str]:
    return []


CHANGES: dict[str, Callable[[Any], Any]] = {
    "a second time": lambda flow: flow.now(),
    "is recorded as a step, but is now used as a wait": lambda flow: flow.wait_for("pay"),
    "expected array": lambda flow: flow.step(words, name="pay"),
    "A step is a call or a function": lambda flow: flow.step(1),
    "be the same in every run": lambda flow: flow.sleep("1s", key=1.5),
}


@one_engine
@pytest.mark.parametrize("message", CHANGES)
@pytest.mark.parametrize("kind", ["plain", "single", "branches"])
def test_flow_cannot_catch_errors_caused_by_misusing_the_flow_api(app: App, t: Harness, kind: str, message: str):
    code: list[Callable[[Any], Any]] = [lambda flow: flow.step(number, name="pay")]
    fallbacks: list[str] = []

    @app.task(name="plain", retry=1)
    def plain(flow: Flow) -> None:
        flow.now()
        try:
            code[-1](flow)
        except Exception:
            fallbacks.append("caught")
        with suppress(BaseException):
            flow.sleep("1d")
        flow.step(partial(fallbacks.append, "went on"), name="next")

    async def pay(flow: AsyncFlow) -> None:
        try:
            await code[-1](flow)
        except Exception:
            fallbacks.append("caught")

    @app.task(name="async", retry=1)
    async def awaited(flow: AsyncFlow) -> None:
        await flow.now()
        with suppress(BaseException):
            await (pay(flow) if kind == "single" else asyncio.gather(pay(flow), return_exceptions=True))
            await flow.sleep("1d")
        await flow.step(partial(fallbacks.append, "went on"), name="next")

    job = (plain if kind == "plain" else awaited).enqueue()
    t.run_until_idle()
    code.append(CHANGES[message])
    t.play("1d")
    letter = app.dead.get(job.id)
    assert (message in letter.error, fallbacks) == (True, []), letter.error
    assert "code[-1](flow)" in letter.stack
    code.pop()
    app.dead.retry(job.id)
    t.run_until_idle()
    assert (job.state, fallbacks) == ("succeeded", ["went on"])


@one_engine
def test_flow_engine_error_stops_even_a_loop_that_catches_every_exception(app: App, t: Harness):
    @app.task(retry=1)
    async def monitor(flow: AsyncFlow) -> None:
        for _ in range(1_000):
            with suppress(Exception):
                await flow.now()

    job = monitor.enqueue()
    t.run_until_idle()
    assert "a second time" in app.dead.get(job.id).error


@pytest.mark.parametrize(
    ("setting", "field", "limit"),
    [("max_flow_records", "max_flow_records", 10), ("max_flow_results", "max_flow_results_bytes", 1024)],
)
def test_flow_that_exceeded_a_size_limit_finishes_on_retry_after_the_limit_is_raised(
    app: App, setting: str, field: str, limit: int
):
    ran: list[int] = []

    @app.task(retry=1)
    def large(flow: Flow) -> None:
        for n in range(12):
            with suppress(Exception):
                flow.step(lambda n=n: ran.append(n) or "x" * 100, name="fill", key=n)

    with relet_test(app) as t:
        app._settings = replace(app.settings, **{field: limit})  # pyright: ignore[reportPrivateUsage]  the setter would close the test's store
        job = large.enqueue()
        t.run_until_idle()
        assert setting in app.dead.get(job.id).error
        assert 0 < len(ran) < 12
        app._settings = replace(app.settings, **{field: limit * 2})  # pyright: ignore[reportPrivateUsage]  as above
        app.dead.retry(job.id)
        t.run_until_idle()
        assert (job.state, ran) == ("succeeded", list(range(12)))
