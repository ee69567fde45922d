"""Check the private names of asyncio from which the stack of a suspended task is read."""

import asyncio
from threading import get_ident

from relet.introspection.live_stacks import frames_of_task, frames_of_thread


def test_stack_of_a_task_follows_the_tasks_that_it_awaits():
    async def inner(has_begun):
        has_begun.set()
        await asyncio.Future()

    async def middle(has_begun):
        await asyncio.gather(inner(has_begun))

    async def outer(has_begun):
        await asyncio.create_task(middle(has_begun))

    async def main():
        has_begun = asyncio.Event()
        task = asyncio.create_task(outer(has_begun))
        await has_begun.wait()
        return [frame.name for frame in frames_of_task(task, get_ident())]

    assert asyncio.run(main()) == ["outer", "middle", "inner"]


def test_only_a_running_thread_has_a_stack():
    assert frames_of_thread(get_ident())[-2].name == "test_only_a_running_thread_has_a_stack"
    assert frames_of_thread(None) == frames_of_thread(0) == []
