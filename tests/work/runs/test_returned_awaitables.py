"""Test that every kind of worker awaits an awaitable that a task returns, and rejects a returned generator."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from relet import App, Reject, State
from relet.testing import relet_test
from tests.support.waiting import until
from tests.work import returned
from tests.work.conftest import Sandbox
from tests.work.timing import expire_timeouts


@pytest.mark.slow
@pytest.mark.parametrize("form", returned.FORMS)
def test_worker_awaits_an_awaitable_that_a_task_returns(any_sandbox: Sandbox, form: str) -> None:
    any_sandbox.worker()
    task = returned.DOUBLES[form]
    assert task.enqueue(any_sandbox.ledger, 4).result("45s") == 8
    assert any_sandbox.lines() == [f"doubled 4 in returned.{form}"]


@pytest.mark.slow
def test_returned_awaitable_is_awaited_in_child_process(any_sandbox: Sandbox) -> None:
    any_sandbox.worker()
    assert returned.double_apart.enqueue(any_sandbox.ledger, 4).result("45s") == 8
    assert len(any_sandbox.lines()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("task", [returned.yields, returned.yields_apart])
def test_task_returning_generator_fails(any_sandbox: Sandbox, task: Any) -> None:
    any_sandbox.worker()
    row = any_sandbox.ended(task.enqueue(any_sandbox.ledger), 20)
    assert (row.state, row.epoch) == (State.DEAD, 1)
    assert "a generator, so none of that generator's code has run" in (row.error or "")
    assert any_sandbox.lines() == []


def test_timeout_cancels_awaitable_returned_by_sync_task(any_sandbox: Sandbox) -> None:
    worker = any_sandbox.worker(cancel_grace="1h")
    job = returned.sleeps.enqueue(any_sandbox.ledger)
    until(any_sandbox.lines)
    expire_timeouts(worker)
    row = any_sandbox.ended(job)
    assert row.state is State.DEAD
    assert "ran into its timeout" in (row.error or "")
    assert any_sandbox.lines() == ["sleeps", "cleaned up"]


@pytest.mark.slow
@pytest.mark.parametrize("form", [*returned.FORMS])
@pytest.mark.parametrize("on_a_loop", [False, True])
def test_run_now_and_the_test_harness_await_a_returned_awaitable(form: str, on_a_loop: bool, tmp_path: Any) -> None:
    app = App("sqlite:///:memory:")
    task = app.task(name="double")(returned.FORMS[form])
    ledger = tmp_path / "ledger"

    def both() -> None:
        assert task.run_now(str(ledger), 4).result == 8
        with relet_test(app) as t:
            job = task.enqueue(str(ledger), 5)
            t.run_until_idle()
            assert job.result(0) == 10

    async def main() -> None:
        both()

    asyncio.run(main()) if on_a_loop else both()
    assert len(ledger.read_text().splitlines()) == 2


def test_running_a_task_inline_fails_if_the_task_returns_a_generator() -> None:
    app = App("sqlite:///:memory:")

    @app.task(name="numbers")
    @returned.timed
    def numbers() -> Any:
        yield 1

    with pytest.raises(Reject, match="a generator, so none of that generator's code has run"):
        numbers.run_now()


@pytest.mark.slow
@pytest.mark.parametrize("yields", [False, True])
def test_always_running_task_may_return_a_coroutine_but_not_a_generator(tmp_path: Path, yields: bool) -> None:
    passed: list[int] = []

    async def poll() -> None:
        await asyncio.sleep(0)
        passed.append(1)

    def listen() -> Any:
        yield 1

    with App(f"sqlite:///{tmp_path}/jobs.db") as app:
        app.routine(name="poll", continuous=True, idle=0, retry=1)(returned.timed(listen if yields else poll))
        with app.worker(poll="50ms", lock_dir=str(tmp_path / "locks")):
            until(lambda: len(passed) > 3 or app.dead.count() > 0)
        assert (len(passed) > 3) is not yields
        assert (app.dead.count() > 0) is yields
