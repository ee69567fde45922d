"""An async run that fails ends its orphans before its retry, and leaves alone what other jobs may share."""

import asyncio
import runpy
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Event

import pytest

from relet import App, AsyncFlow, Context, Flow, Retry
from relet.testing import Harness
from tests.support.apps import app_with
from tests.support.sqlite import put_database
from tests.support.waiting import WAIT_SECONDS, until
from tests.work import tasks
from tests.work.conftest import Sandbox

AT_ONCE = Retry(2, first=0)


@pytest.fixture
def app(tmp_path) -> Iterator[App]:
    put_database(tmp_path / "jobs.db")
    with app_with(f"sqlite:///{tmp_path}/jobs.db", cancel_grace="1h", poll="20ms") as app:
        yield app


async def fail() -> None:
    await asyncio.sleep(0)
    raise ValueError("bad reply")


async def upload(done: list[str]) -> None:
    try:
        await asyncio.Event().wait()
    finally:
        await asyncio.wait_for(asyncio.sleep(0.05), WAIT_SECONDS)
        done.append("cleaned up")


def as_job(app, body):
    return app.task(retry=AT_ONCE)(body)


def behind_a_plain_decorator(app, body):
    @app.task(retry=AT_ONCE)
    def decorated(ctx: Context) -> list[str]:
        return body(ctx)

    return decorated


def as_step(app, body):
    step = as_job(app, body)

    @app.task
    def order(flow: Flow) -> list[str]:
        return flow.step(step.call())

    return order


def as_step_of_async_flow(app, body):
    step = as_job(app, body)

    @app.task
    async def order(flow: AsyncFlow) -> list[str]:
        return await flow.step(step.call())

    return order


@pytest.mark.parametrize("declare", [as_job, behind_a_plain_decorator, as_step, as_step_of_async_flow])
def test_other_branch_of_a_gather_has_ended_before_the_retry(app: App, declare):
    done = []

    async def sync(ctx: Context) -> list[str]:
        if ctx.attempt == 1:
            await asyncio.gather(upload(done), fail())
        return done

    job = declare(app, sync).enqueue()
    with app.worker():
        assert job.result(WAIT_SECONDS) == ["cleaned up"]


@pytest.mark.slow
def test_child_process_ends_the_branches_too(sandbox: Sandbox):
    sandbox.worker()
    sandbox.ended(tasks.fails_beside_a_branch.enqueue(sandbox.ledger))
    assert sandbox.lines() == ["cancelled"]


@pytest.mark.parametrize("declare", [as_job, behind_a_plain_decorator, as_step, as_step_of_async_flow])
def test_harness_ends_the_other_branch_of_a_gather_too(declare):
    app, done = App(), []

    async def sync(ctx: Context) -> list[str]:
        if ctx.attempt == 1:
            await asyncio.gather(upload(done), fail())
        return done

    with Harness(app, errors="ignore") as t:
        job = declare(app, sync).enqueue()
        t.run_until_idle(skip_ahead=True)
        assert job.result() == ["cleaned up"]


async def in_task_group(body) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(body)


async def in_awaited_task(body) -> None:
    await asyncio.create_task(body)


async def with_time_limit(body) -> None:
    await asyncio.wait_for(body, WAIT_SECONDS)


@pytest.mark.parametrize("wrap", [in_task_group, in_awaited_task, with_time_limit, asyncio.gather])
def test_gather_in_a_task_that_has_ended_leaves_no_branch(app: App, wrap, caplog):
    done = []

    async def both() -> None:
        await asyncio.gather(upload(done), fail())

    @app.task(retry=AT_ONCE)
    async def sync(ctx: Context) -> list[str]:
        if ctx.attempt == 1:
            await wrap(both())
        return done

    with app.worker():
        assert sync.enqueue().result(WAIT_SECONDS) == ["cleaned up"]
    assert "go on" not in caplog.text


@pytest.mark.parametrize("wrap", [in_awaited_task, lambda body: asyncio.gather(body, asyncio.Event().wait())])
def test_retry_waits_for_the_cleanup_of_tasks_that_a_timeout_has_cancelled(app: App, wrap):
    done = []

    @app.task(retry=AT_ONCE, timeout="200ms")
    async def sync(ctx: Context) -> list[str]:
        if ctx.attempt == 1:
            await wrap(upload(done))
        return done

    with app.worker():
        assert sync.enqueue().result(WAIT_SECONDS) == ["cleaned up"]


@pytest.mark.parametrize("in_harness", [False, True])
@pytest.mark.parametrize("start", [asyncio.create_task, asyncio.gather], ids=["create_task", "unawaited gather"])
def test_shared_task_outlives_a_failed_run_and_is_logged(app: App, caplog, start, in_harness: bool):
    shared, may_answer = [], asyncio.Event()

    async def fetch_token() -> None:
        await may_answer.wait()

    @app.task(retry=AT_ONCE)
    async def sync(ctx: Context) -> str:
        if ctx.attempt == 1:
            shared.append(start(fetch_token()))
            await asyncio.gather(shared[0], fail())
        may_answer.set()
        await shared[0]
        return "served"

    if in_harness:

        async def play() -> None:
            await t.arun_until_idle(skip_ahead=True)

        with Harness(app, errors="ignore") as t:
            job = sync.enqueue()
            asyncio.run(play())
            result, logs = job.result(), job.logs
    else:
        with app.worker():
            job = sync.enqueue()
            result, logs = job.result(WAIT_SECONDS), job.logs
    (line,) = logs
    assert (result, "fetch_token" in line.message, line.message in caplog.text) == ("served", True, True)


def test_shared_task_keeps_the_branches_of_its_own_failed_gather(app: App):
    may_end, done, kept = asyncio.Event(), [], []

    async def send() -> None:
        await may_end.wait()
        done.append("sent")

    async def serve(has_caught: asyncio.Event) -> None:
        with suppress(ValueError):
            await asyncio.gather(send(), fail())
        has_caught.set()
        await may_end.wait()

    @app.task(retry=AT_ONCE)
    async def sync(ctx: Context) -> list[str]:
        if ctx.attempt == 1:
            kept.append(asyncio.create_task(serve(has_caught := asyncio.Event())))
            await has_caught.wait()
            await fail()
        may_end.set()
        await kept[0]
        return done

    with app.worker():
        assert sync.enqueue().result(WAIT_SECONDS) == ["sent"]


@pytest.mark.parametrize(("is_gathered", "expected"), [(True, []), (False, ["written"])])
def test_call_in_an_executor_is_halted_only_if_its_gather_has_ended(app: App, is_gathered: bool, expected):
    began, may_go_on, ended, done = Event(), Event(), Event(), []

    def write() -> None:
        try:
            began.set() or may_go_on.wait(WAIT_SECONDS)
            done.append("written")
        finally:
            ended.set()

    @app.task(max_attempts=1)
    async def sync() -> None:
        call = asyncio.get_running_loop().run_in_executor(None, write)
        await asyncio.to_thread(began.wait, WAIT_SECONDS)
        await (asyncio.gather(call, fail()) if is_gathered else fail())

    with app.worker(cancel_grace="20ms"):
        job = sync.enqueue()
        until(lambda: job.state == "dead")
        may_go_on.set()
        assert ended.wait(WAIT_SECONDS)
    assert done == expected


def test_retry_waits_for_a_call_in_a_thread(app: App):
    began, has_failed, done = Event(), Event(), []

    def write() -> None:
        began.set()
        has_failed.wait(WAIT_SECONDS)
        done.append("written")

    async def fail_meanwhile() -> None:
        await asyncio.to_thread(began.wait, WAIT_SECONDS)
        asyncio.get_running_loop().call_later(0.3, has_failed.set)
        await fail()

    @app.task(retry=AT_ONCE)
    async def sync(ctx: Context) -> list[str]:
        if ctx.attempt == 1:
            await asyncio.gather(asyncio.to_thread(write), fail_meanwhile())
        return done

    with app.worker():
        assert sync.enqueue().result(WAIT_SECONDS) == ["written"]


def test_branch_that_ignores_its_cancellation_delays_the_retry_only_by_the_grace(app: App):
    @app.task(retry=AT_ONCE)
    async def sync(ctx: Context) -> int:
        async def stubborn() -> None:
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.Event().wait()

        if ctx.attempt == 1:
            await asyncio.gather(stubborn(), fail())
        return ctx.attempt

    with app.worker(cancel_grace="20ms"):
        job = sync.enqueue()
        assert job.result(WAIT_SECONDS) == 2
    assert "bad reply" in job.attempts[0].error


def library_in(folder: Path):
    """Return the function of an installed library that starts a task in the background, like a connection pool."""
    (folder / "site-packages").mkdir()
    file = folder / "site-packages" / "pool.py"
    file.write_text("import asyncio\ndef start(body): return asyncio.create_task(body)\n")
    return runpy.run_path(str(file), run_name="pool")["start"]


@pytest.mark.parametrize("starter", ["library", "shield", "create_task", "successful run"])
def test_background_task_and_what_it_starts_are_left_alone(app: App, tmp_path, starter):
    start = {"library": library_in(tmp_path), "shield": asyncio.shield}.get(starter, asyncio.create_task)
    began, may_end, done, kept = Event(), Event(), [], []

    def serve() -> None:
        began.set()
        may_end.wait(WAIT_SECONDS)
        done.append("thread")

    async def background() -> None:
        await asyncio.gather(asyncio.to_thread(serve))
        done.append("task")

    @app.task(max_attempts=1)
    async def sync() -> None:
        kept.append(start(background()))
        await asyncio.to_thread(began.wait, WAIT_SECONDS)
        if starter != "successful run":
            await fail()

    with app.worker():
        job = sync.enqueue()
        until(lambda: job.state in ("succeeded", "dead"))
        assert done == []
        may_end.set()
        until(lambda: done == ["thread", "task"])


def test_shielded_call_that_still_waits_for_a_thread_is_made(app: App):
    may_start, closed = Event(), Event()

    @app.task(max_attempts=1)
    async def sync() -> None:
        await asyncio.gather(asyncio.shield(asyncio.get_running_loop().run_in_executor(pool, closed.set)), fail())

    with ThreadPoolExecutor(1) as pool, app.worker():
        pool.submit(may_start.wait, 2 * WAIT_SECONDS)
        job = sync.enqueue()
        until(lambda: job.state == "dead")
        may_start.set()
        assert closed.wait(WAIT_SECONDS)
