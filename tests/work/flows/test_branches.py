"""Test how a failing branch of an async flow affects the branches that run concurrently."""

import asyncio
import threading
from contextlib import suppress

import pytest

from relet import App, AsyncFlow, Reject
from relet.testing import Harness
from tests.work.flows.conftest import one_engine, postgres_in_ci
from tests.work.flows.queries import row, steps


@pytest.mark.slow
@postgres_in_ci
@pytest.mark.parametrize("verb", ["step", "run"])
def test_retrying_a_flow_does_not_rerun_parallel_steps_whose_errors_it_caught(app: App, t: Harness, verb: str):
    down, sent = [True], list[int]()

    @app.task
    def mail(n: int) -> None:
        if down:
            raise Reject("the service is down")
        sent.append(n)

    @app.task
    async def mails(flow: AsyncFlow) -> None:
        send = flow.step if verb == "step" else flow.run
        await asyncio.gather(send(mail.call(9), key=9), return_exceptions=True)
        await asyncio.gather(*(send(mail.call(n), key=n) for n in range(4)))

    job = mails.enqueue()
    t.run_until_idle(skip_ahead=True)
    down.clear()
    app.dead.retry(job.id)
    t.run_until_idle(skip_ahead=True)
    assert (row(app, job).state, sorted(sent)) == ("succeeded", [0, 1, 2, 3])


@postgres_in_ci
def test_retrying_a_flow_also_retries_a_child_that_failed_later(app: App, t: Harness):
    down = [True]

    @app.task
    def mail() -> None:
        if down:
            raise Reject("the service is down")

    @app.task
    async def mails(flow: AsyncFlow) -> None:
        await asyncio.gather(flow.run(mail.call()), flow.run(mail.options(delay="1h").call(), key="late"))

    job = mails.enqueue()
    t.run_until_idle(skip_ahead=True)
    down.clear()
    app.dead.retry(job.id)
    t.run_until_idle(skip_ahead=True)
    assert row(app, job).state == "succeeded"


@one_engine
def test_sync_step_does_not_run_twice_when_the_asyncio_task_awaiting_it_is_cancelled(app: App, t: Harness):
    sent, cancelled = list[str](), threading.Event()

    def mail() -> None:
        sent.append("mail")
        cancelled.wait(60)

    async def check() -> None:
        raise Reject("no")

    @app.task
    async def mails(flow: AsyncFlow) -> None:
        cancelled.clear()
        with suppress(ExceptionGroup):
            async with asyncio.TaskGroup() as group:
                group.create_task(flow.step(mail))
                group.create_task(flow.step(check))
        cancelled.set()
        for day in range(3):
            await flow.sleep("1d", key=day)

    job = mails.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (row(app, job).state, sent) == ("succeeded", ["mail"])


@one_engine
def test_many_parallel_steps_use_a_bounded_number_of_threads(app: App, t: Harness):
    go = threading.Event()

    @app.task
    async def wide(flow: AsyncFlow) -> int:
        before = set(threading.enumerate())

        async def count() -> int:
            for _ in range(5):
                await asyncio.sleep(0)
            threads = sum(thread.name == "relet-step" for thread in set(threading.enumerate()) - before)
            go.set()
            return threads

        waits = [flow.step(lambda: go.wait(60), name="wait", key=n) for n in range(40)]
        return (await asyncio.gather(*waits, flow.step(count)))[-1]

    job = wide.enqueue()
    t.run_until_idle()
    assert (job.result(0), len(steps(app, job))) == (32, 41)


@one_engine
def test_flow_can_restart_itself_after_cancelling_its_sleeping_asyncio_task(app: App, t: Harness):
    seen = list[str]()

    @app.task
    async def rounds(flow: AsyncFlow, is_last: bool = False) -> None:
        async def remind() -> None:
            await flow.sleep("1d")
            seen.append("reminder")

        if is_last:
            seen.append("last round")
            return
        reminder = asyncio.create_task(remind())
        await flow.step(lambda: seen.append("work"), name="work")
        reminder.cancel()
        await flow.again(True)

    job = rounds.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (row(app, job).state, row(app, job).error, seen) == ("succeeded", None, ["work", "last round"])


@one_engine
def test_flow_restart_waits_for_a_cancelled_step_to_stop(app: App, t: Harness):
    seen = list[str]()
    started, cancelled = threading.Event(), threading.Event()

    def mail() -> None:
        started.set()
        cancelled.wait(60)
        seen.append("mail")

    @app.task
    async def rounds(flow: AsyncFlow, is_last: bool = False) -> None:
        if is_last:
            seen.append("last round")
            return
        branch = asyncio.create_task(flow.step(mail))
        branch.add_done_callback(lambda _: cancelled.set())
        await flow.step(lambda: started.wait(60), name="work")
        branch.cancel()
        await flow.again(True)

    job = rounds.enqueue()
    t.run_until_idle()
    assert (row(app, job).state, seen) == ("succeeded", ["mail", "last round"])


@pytest.mark.slow
def test_async_flow_receives_a_child_job_result_while_a_concurrent_step_is_running(shared_url: str):
    child_returned = threading.Event()
    with App(shared_url) as app:

        @app.task
        def child() -> None: ...

        @app.task
        async def parent(flow: AsyncFlow) -> bool:
            async def run_child() -> None:
                await flow.run(child.call())
                child_returned.set()

            return (await asyncio.gather(flow.step(lambda: child_returned.wait(30), name="long"), run_child()))[0]

        with app.worker(slots=2, poll="50ms"):
            assert parent.enqueue().result("45s")


def test_parallel_flow_steps_use_the_applications_custom_asyncio_task_factory(shared_url: str):
    class TracedTask(asyncio.Task[object]): ...

    with App(shared_url) as app:

        @app.task
        async def install() -> None:
            asyncio.get_running_loop().set_task_factory(lambda loop, coro, **more: TracedTask(coro, loop=loop, **more))

        @app.task
        async def traced(flow: AsyncFlow) -> str:
            branch = asyncio.create_task(flow.step(lambda: 1, name="one"))
            await branch
            return type(branch).__name__

        with app.worker(poll="50ms"):
            install.enqueue().result("45s")
            assert traced.enqueue().result("45s") == "TracedTask"
