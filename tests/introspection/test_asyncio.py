"""Check what Relet assumes about the internals of asyncio."""

import asyncio
import inspect
from contextvars import Context

import pytest

from relet import App, AsyncFlow
from relet.errors import ReletError
from relet.introspection.asyncio import (
    context_of,
    has_gather_ended,
    is_called_by_a_wait,
    is_first_frame,
    is_runnable,
    source_location,
    task_creator,
    waits_independently,
    wrap_loop_method,
    wrap_timer_methods,
)
from relet.testing import relet_test
from relet.work.executors.event_loop import new_loop


@pytest.fixture(params=[asyncio.new_event_loop, new_loop], ids=["asyncio", "worker"])
def run(request):
    with asyncio.Runner(loop_factory=request.param) as runner:
        yield runner.run


def test_task_is_runnable_unless_it_awaits_a_pending_future(run):
    async def check():
        event = asyncio.Event()
        task = asyncio.create_task(event.wait())
        assert is_runnable(task)
        await asyncio.sleep(0)
        assert not is_runnable(task)
        event.set()
        assert is_runnable(task)

    run(check())


def test_end_of_a_gather_is_seen_from_its_unfinished_branches(run):
    async def main():
        loop = asyncio.get_running_loop()
        failing, waiting, task = loop.create_future(), loop.create_future(), asyncio.create_task(asyncio.Event().wait())
        both = asyncio.gather(failing, waiting, task)
        before = has_gather_ended(waiting), has_gather_ended(task)
        failing.set_exception(ValueError())
        with pytest.raises(ValueError):  # noqa: PT011  it has no message
            await both
        return before, (has_gather_ended(waiting), has_gather_ended(task))

    assert run(main()) == ((False, False), (True, True))


def test_function_that_creates_a_task_is_named(run):
    seen = []

    def create_task(original, *args, **options):
        seen.append(task_creator())
        return original(*args, **options)

    async def main():
        wrap_loop_method(asyncio.get_running_loop(), "create_task", create_task)
        await asyncio.gather(asyncio.sleep(0))
        await asyncio.shield(asyncio.sleep(0))
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.sleep(0))

    run(main())
    for (creator, through), name in zip(seen, ["gather", "shield", "TaskGroup.create_task"], strict=True):
        assert (creator.f_code, name in through) == (main.__code__, True)


def test_sleeping_task_is_recognized_and_located(run):
    async def sleep():
        await asyncio.sleep(60)

    async def check():
        sleeping = asyncio.create_task(sleep())
        waiting = asyncio.create_task(asyncio.Event().wait())
        await asyncio.sleep(0)
        assert waits_independently(sleeping)
        assert not waits_independently(waiting)
        assert __file__ in source_location(sleeping)
        assert is_first_frame(inspect.currentframe(), asyncio.current_task())

    run(check())


async def with_timeout(task):
    async with asyncio.timeout(60):
        await task


@pytest.mark.parametrize(
    ("wait", "cancels_nothing"),
    [
        pytest.param(lambda task: asyncio.wait([task], timeout=60), True, id="wait"),
        pytest.param(lambda task: next(iter(asyncio.as_completed([task], timeout=60))), True, id="as_completed"),
        pytest.param(lambda task: asyncio.wait_for(task, 60), False, id="wait_for"),
        pytest.param(with_timeout, False, id="timeout"),
        pytest.param(lambda task: asyncio.sleep(1e-6), False, id="sleep"),
    ],
)
def test_each_kind_of_timer_is_observed(run, wait, cancels_nothing):
    seen = []

    def wrap(schedule):
        def call(*args, **kwargs):
            seen.append(is_called_by_a_wait())
            return schedule(*args, **kwargs)

        return call

    async def check():
        wrap_timer_methods(asyncio.get_running_loop(), wrap)
        await wait(asyncio.create_task(asyncio.sleep(0)))

    run(check())

    assert seen[0] == cancels_nothing


def test_loop_whose_timers_cannot_be_observed_is_refused():
    class SealedLoop:
        __slots__ = ()
        call_at = call_later = print

    with pytest.raises(ReletError, match="SealedLoop, cannot be observed"):
        wrap_timer_methods(SealedLoop(), lambda schedule: schedule)


def test_async_flow_fails_before_it_starts_if_asyncio_has_changed(monkeypatch):
    class Missing:
        def __get__(self, instance, owner):
            raise AttributeError

    class ChangedTask(asyncio.Task):
        _fut_waiter = Missing()

    app = App("sqlite:///:memory:")
    started = []

    @app.task(name="order", retry=1)
    async def order(flow: AsyncFlow) -> None:
        started.append(True)

    monkeypatch.setattr(asyncio, "Task", ChangedTask)
    with relet_test(app) as t:
        order.enqueue()
        t.run_until_idle()
        (letter,) = app.dead.list()

    assert "Async flows cannot run safely" in letter.error
    assert started == []


@pytest.mark.parametrize("task_class", [asyncio.Task, asyncio.tasks._PyTask])
def test_context_of_a_task_is_found(run, task_class):
    async def check():
        context = Context()
        task = task_class(asyncio.sleep(0), context=context)
        assert context_of(task) is context
        await task

    run(check())
