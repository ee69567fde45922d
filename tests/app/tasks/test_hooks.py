"""Test `app.around_run` and `app.around_worker`, the hooks that wrap each run and a worker's lifetime."""

from __future__ import annotations

import asyncio
import inspect
import logging
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import pytest

from relet import App, Context, Reject, Retry, RetryLater, Snooze, State
from relet.errors import DefinitionError
from relet.testing import Harness, relet_test
from relet.work.cleanup.libraries import RunLibraries
from relet.work.registry import RegisteredTask
from tests.support.sqlite import put_database
from tests.support.waiting import until

TENANT: ContextVar[str] = ContextVar("tenant", default="nobody")
Events = list[Any]


@pytest.fixture
def app(tmp_path: Path) -> Iterator[App]:
    put_database(tmp_path / "jobs.db")
    with App(f"sqlite:///{tmp_path}/jobs.db") as made:
        yield made


@pytest.fixture
def t(app: App) -> Iterator[Harness]:
    with relet_test(app) as harness:
        yield harness


@pytest.fixture
def events() -> Events:
    return []


def recording_hook(events: Events, name: str) -> Callable[[], Iterator[None]]:
    """Return a hook that records its start, and then its end or the exception that it sees."""

    def hook() -> Iterator[None]:
        events.append(f"{name} begins")
        try:
            yield
        except Exception as error:
            events.append(f"{name} sees {error}")
            raise
        events.append(f"{name} ends")

    return hook


def test_hooks_around_a_task_are_nested_with_the_first_registered_hook_outermost(
    app: App, t: Harness, events: Events
) -> None:
    app.around_run(recording_hook(events, "first"))
    app.around_run(recording_hook(events, "second"))

    @app.task(name="work", retry=1)
    def work(n: int) -> None:
        events.append("work")
        if n:
            raise ValueError("no")

    work.enqueue(0)
    t.run_until_idle()
    assert events == ["first begins", "second begins", "work", "second ends", "first ends"]
    events.clear()
    work.enqueue(1)
    t.run_until_idle()
    assert events == ["first begins", "second begins", "work", "second sees no", "first sees no"]
    assert t.result(work, n=1).error == "ValueError: no"


def test_task_sees_context_variables_set_by_hook(app: App, t: Harness) -> None:
    @app.around_run
    def tenant(ctx: Context) -> Iterator[None]:
        token = TENANT.set(ctx.tags["tenant"])
        yield
        TENANT.reset(token)

    @app.task(name="plain")
    def plain() -> str:
        return TENANT.get()

    @app.task(name="later")
    async def later() -> str:
        await asyncio.sleep(0)
        return TENANT.get()

    for task in (plain, later):
        task.options(tags={"tenant": "acme"}).enqueue()
        t.run_until_idle()
        assert t.result(task).value == "acme"
    assert TENANT.get() == "nobody"


def test_hook_for_specific_tasks_does_not_wrap_other_tasks(app: App, t: Harness, events: Events) -> None:
    @app.task(name="charge")
    def charge() -> None: ...

    @app.task(name="refund")
    def refund() -> None: ...

    @app.task(name="mail")
    async def mail() -> None: ...

    @app.around_run(charge, "refund")
    def around(ctx: Context) -> Iterator[None]:
        events.append(ctx.task)
        yield

    for task in (charge, refund, mail):
        task.enqueue()
    t.run_until_idle()
    assert events == ["charge", "refund"]
    assert inspect.unwrap(RegisteredTask(mail, RunLibraries()).fn) is mail.fn, "no hook goes around the others"


def test_job_is_retried_without_calling_the_task_when_a_hook_fails_before_its_yield(
    app: App, t: Harness, events: Events
) -> None:
    @app.around_run
    def tenant(ctx: Context) -> Iterator[None]:
        if ctx.attempt < 3:
            raise ConnectionError("no tenant")
        yield

    @app.task(name="work", retry=Retry(3, first="1s"))
    def work() -> None:
        events.append("work")

    work.enqueue()
    t.run_until_idle(skip_ahead=True)
    assert (events, t.result(work).ok, t.result(work).failed) == (["work"], True, 2)


def test_hook_that_returns_without_yielding_fails_the_attempt_with_an_explanation(
    app: App, t: Harness, events: Events
) -> None:
    @app.around_run
    def window(ctx: Context) -> Iterator[None]:
        if ctx.epoch == 1:
            raise Snooze("1h", reason="closed")
        if ctx.epoch == 2:
            return
        yield

    @app.task(name="work", retry=Retry(2, first="1s"))
    def work() -> None:
        events.append("work")

    job = work.enqueue()
    t.run_until_idle()
    assert (job.state, t.run_until_idle(), events) == (State.SCHEDULED, 0, [])
    t.run_until_idle(skip_ahead=True)
    assert events == ["work"]
    assert "ended before its `yield`" in job.attempts[1].error


@pytest.mark.parametrize("is_async", [False, True])
def test_job_still_fails_if_a_hook_suppresses_the_exception_of_the_task(app: App, t: Harness, is_async: bool) -> None:
    if is_async:

        @app.around_run
        async def forgiving_async() -> AsyncIterator[None]:
            try:
                yield
            except ValueError:
                await asyncio.sleep(0)
    else:

        @app.around_run
        def forgiving() -> Iterator[None]:
            with suppress(ValueError):
                yield

    @app.task(name="work", retry=1)
    async def work() -> None:
        raise ValueError("no")

    work.enqueue()
    t.run_until_idle()
    assert (t.result(work).state, t.result(work).error) == (State.DEAD, "ValueError: no")


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("is_async", [False, True])
def test_error_raised_by_a_hook_after_the_task_ran_is_logged_and_fails_the_job(
    app: App, t: Harness, caplog: pytest.LogCaptureFixture, fails: bool, is_async: bool
) -> None:
    if is_async:

        @app.around_run
        async def report_async() -> AsyncIterator[None]:
            try:
                yield
            finally:
                raise KeyError("no pager")
    else:

        @app.around_run
        def report() -> Iterator[None]:
            try:
                yield
            finally:
                raise KeyError("no pager")

    @app.task(name="work", retry=1)
    async def work() -> int:
        if fails:
            raise OSError("no route")
        return 7

    work.enqueue()
    with caplog.at_level(logging.ERROR, "relet.hooks"):
        t.run_until_idle()
    assert [record.event for record in caplog.records] == ["hook.failed"]  # type: ignore[attr-defined]
    assert "no pager" in caplog.text
    result = t.result(work)
    assert result.state == "dead"
    assert result.error == "OSError: no route" if fails else result.error.endswith("KeyError: 'no pager'")


def test_hook_can_set_the_retry_delay_of_a_failed_job(app: App, t: Harness) -> None:
    class TooMany(Exception): ...

    @app.around_run
    def polite() -> Iterator[None]:
        try:
            yield
        except TooMany as error:
            raise RetryLater("1h", reason="429") from error

    @app.task(name="ask", retry=Retry(3, first="1s"))
    def ask(ctx: Context) -> str:
        if ctx.attempt == 1:
            raise TooMany
        return "answer"

    ask.enqueue()
    t.run_until_idle()
    t.advance("59m")
    assert t.run_until_idle() == 0
    t.advance("1m")
    assert (t.run_until_idle(), t.result(ask).value) == (1, "answer")


def test_traceback_of_a_failed_job_leaves_out_the_frames_of_hooks(app: App, t: Harness, events: Events) -> None:
    app.around_run(recording_hook(events, "first"))

    @app.task(name="work", retry=1)
    def work() -> None:
        raise ValueError("no")

    work.enqueue()
    t.run_until_idle()
    (dead,) = app.dead.list()
    stack = app.dead.get(dead.id).stack
    assert "in work" in stack
    assert "in hook" not in stack


def test_hook_can_find_out_whether_the_job_will_be_retried_after_an_error(app: App, t: Harness, events: Events) -> None:
    @app.around_run
    def report(ctx: Context) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            events.append((type(error).__name__, ctx.is_final(error)))
            raise

    @app.task(name="work", retry=Retry(3, first="1s", give_up_on=(KeyError,)))
    def work(kind: str) -> None:
        raise {"os": OSError(), "key": KeyError(), "later": RetryLater("1s"), "never": Reject("no")}[kind]

    for kind in ("os", "key", "later", "never"):
        work.options(max_attempts=2).enqueue(kind)
        t.run_until_idle(skip_ahead=True)
    assert events == [
        ("OSError", False),
        ("OSError", True),
        ("KeyError", True),
        ("RetryLater", False),
        ("RetryLater", True),
        ("Reject", True),
    ]


def test_async_hook_around_sync_task_is_rejected_at_worker_start(app: App) -> None:
    @app.task(name="plain")
    def plain() -> None: ...

    @app.task(name="later")
    async def later() -> None: ...

    @app.around_run(later)
    async def fits() -> AsyncIterator[None]:
        yield

    with app.worker():
        pass

    @app.around_run
    async def pool() -> AsyncIterator[None]:
        yield

    with pytest.raises(DefinitionError, match=r"pool.*is async, and task 'plain' is a plain function"):
        app.worker().start()


def test_non_generator_hook_or_unknown_hook_parameter_is_rejected(app: App) -> None:
    def returns(ctx: Context) -> None: ...

    def asks(ctx: Context, more: int) -> Iterator[None]:
        yield

    def wants(ctx: Context) -> Iterator[None]:
        yield

    with pytest.raises(DefinitionError, match="not a generator function"):
        app.around_run(returns)  # type: ignore[arg-type]
    with pytest.raises(DefinitionError, match="parameters that Relet cannot fill"):
        app.around_run(asks)
    with pytest.raises(DefinitionError, match="parameters that Relet cannot fill"):
        app.around_worker(wants)  # type: ignore[arg-type]


def test_hooks_run_around_each_iteration_of_an_always_running_task(app: App, events: Events) -> None:
    enough = threading.Event()

    @app.around_run
    def around() -> Iterator[None]:
        events.append("begins")
        yield
        events.append("ends")
        if events.count("ends") > 1:
            enough.set()

    @app.routine(name="watch", continuous=True, idle="10ms")
    def watch() -> None:
        events.append("pass")

    with app.worker(poll="50ms"):
        assert enough.wait(30)
    assert events[:6] == ["begins", "pass", "ends"] * 2


@pytest.mark.parametrize("is_async", [False, True])
def test_worker_hooks_set_up_before_the_first_job_and_clean_up_when_the_worker_stops(
    app: App, events: Events, is_async: bool
) -> None:
    class Pool:
        is_open = False
        home: object = None

    app.around_worker(recording_hook(events, "outer"))
    if is_async:

        @app.around_worker
        async def pools() -> AsyncIterator[None]:
            Pool.is_open, Pool.home = True, asyncio.get_running_loop()
            yield
            Pool.is_open = False
            events.append("closed")
    else:

        @app.around_worker
        def pool() -> Iterator[None]:
            Pool.is_open, Pool.home = True, threading.get_ident()
            yield
            Pool.is_open = False
            events.append("closed" if Pool.home == threading.get_ident() else "closed elsewhere")

    @app.task(name="ask")
    async def ask() -> bool:
        return Pool.is_open and (not is_async or Pool.home is asyncio.get_running_loop())

    jobs = [ask.enqueue() for _ in range(3)]
    with app.worker(poll="50ms"):
        assert [job.result("45s") for job in jobs] == [True] * 3
        events.append("work")
    assert events == ["outer begins", "work", "closed", "outer ends"]


def test_worker_does_not_start_if_a_startup_hook_raises(app: App, events: Events) -> None:
    app.around_worker(recording_hook(events, "first"))

    @app.around_worker
    async def pool() -> AsyncIterator[None]:
        raise ConnectionError("no database")
        yield

    @app.task(name="work")
    def work() -> None: ...

    job = work.enqueue()
    before = set(threading.enumerate())
    with pytest.raises(ConnectionError, match="no database"):
        app.worker().start()
    assert (events, job.state) == (["first begins", "first ends"], State.READY)
    until(lambda: set(threading.enumerate()) <= before)  # The worker waits only briefly for its event loop to end.
