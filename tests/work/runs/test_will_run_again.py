"""`ctx.will_run_again` predicts whether the job gets another run."""

import sys
from collections.abc import Iterator
from typing import Any

import pytest

from relet import App, AsyncFlow, Cancel, Context, Flow, Reject, Retry, RetryLater, Snooze, State, current
from relet.testing import Harness, relet_test
from tests.support.waiting import WAIT_SECONDS, until
from tests.work import tasks
from tests.work.conftest import Sandbox


@pytest.mark.slow
@pytest.mark.parametrize("is_deploy", [False, True], ids=["cancel", "deploy"])
@pytest.mark.parametrize(
    "task",
    [tasks.cleans_up, tasks.cleans_up_plainly, pytest.param(tasks.cleans_up_apart, marks=pytest.mark.slow)],
    ids=["async", "thread", "process"],
)
def test_task_tells_a_cancel_from_a_deploy(sandbox: Sandbox, task: Any, is_deploy: bool):
    job = task.enqueue(sandbox.ledger)
    worker = sandbox.worker()
    until(sandbox.lines)
    if is_deploy:
        worker.drain("10ms")
        assert worker.wait(WAIT_SECONDS)
    else:
        job.cancel(grace="1m")
        sandbox.ended(job)

    assert sandbox.lines() == ["began", f"again={is_deploy}"]
    assert sandbox.row(job).state is (State.READY if is_deploy else State.CANCELLED)


@pytest.fixture
def t() -> Iterator[Harness]:
    with relet_test(App("sqlite:///:memory:")) as harness:
        yield harness


@pytest.fixture
def answers() -> list[bool]:
    return []


def declare(t: Harness, answers: list[bool], first_run: Any, **options: Any) -> Any:
    """Declare a task that calls `first_run` in its first run, and records its answer at the end of each."""

    @t.app.task(**options)
    def work(ctx: Context) -> None:
        try:
            if not answers:
                first_run(ctx)
        finally:
            answers.append(ctx.will_run_again(sys.exception()))

    return work


@pytest.mark.parametrize(
    ("error", "attempts", "expected"),
    [
        (OSError(), 2, [True, False]),
        (OSError(), 1, [False]),
        (RetryLater("1s"), 1, [False]),
        (Snooze("1s"), 1, [True, False]),
        (Reject("no"), 2, [False]),
        (Cancel("no"), 2, [False]),
    ],
)
def test_only_the_last_run_is_told_so(t: Harness, answers: list[bool], error: Exception, attempts: int, expected: Any):
    def fail(_ctx: Context) -> None:
        raise error

    declare(t, answers, fail, max_attempts=attempts).enqueue()
    t.run_until_idle(skip_ahead=True)
    assert answers == expected


@pytest.mark.parametrize(("limit", "expected"), [("timeout", [True, False]), ("deadline", [False])])
def test_harness_considers_a_time_limit(t: Harness, answers: list[bool], limit: str, expected: list[bool]):
    declare(t, answers, lambda _ctx: t.clock.advance(2_000_000), **{limit: "1s"}).enqueue()
    t.run_until_idle(skip_ahead=True)
    assert answers == expected


def test_harness_considers_a_cancel(t: Harness, answers: list[bool]):
    def cancel_and_fail(_ctx: Context) -> None:
        job.cancel()
        raise OSError

    job = declare(t, answers, cancel_and_fail).enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (answers, job.state) == ([False], State.CANCELLED)


def test_simulated_crash_is_followed_by_another_run(t: Harness, answers: list[bool]):
    task = declare(t, answers, lambda ctx: ctx.progress(1), retry=Retry(on=()))
    task.enqueue()
    t.crash(task, at="mid")
    t.run_until_idle(skip_ahead=True)
    assert answers == [True, False]


def test_direct_call_is_not_repeated(t: Harness, answers: list[bool]):
    declare(t, answers, bool)()
    assert answers == [False]


@pytest.mark.parametrize("is_async", [False, True])
def test_waiting_flow_will_run_again(t: Harness, answers: list[bool], is_async: bool):
    def plain(flow: Flow) -> None:
        try:
            flow.sleep("1h")
            assert flow.step(lambda: current().will_run_again(), name="ask")
        finally:
            answers.append(flow.will_run_again(sys.exception()))

    async def coroutine(flow: AsyncFlow) -> None:
        try:
            await flow.sleep("1h")
        finally:
            answers.append(flow.will_run_again(sys.exception()))

    job = t.app.task(max_attempts=1)(coroutine if is_async else plain).enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (answers, job.state) == ([True, False], State.SUCCEEDED)


def test_chunk_that_is_split_will_run_again(t: Harness, answers: list[bool]):
    @t.app.chunk_task(size=2, retry=Retry(on=()))
    def work(items: list[int]) -> None:
        answers.append(current().will_run_again(error := ValueError()))
        raise error

    work.enqueue(1)
    work.enqueue(2)
    t.run_until_idle(skip_ahead=True)
    assert answers == [True, False, False]
