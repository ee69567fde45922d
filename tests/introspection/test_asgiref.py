"""Check what Relet assumes about the internals of asgiref."""

import asyncio
import threading

from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async

from relet.introspection.asgiref import executors_by_context, is_called_by_sync_code, orm_is_blocked, orm_threads


def test_async_code_knows_whether_sync_code_called_it():
    async def check():
        return is_called_by_sync_code()

    assert async_to_sync(check)()
    assert not asyncio.run(check())


def test_orm_thread_is_found_inside_and_outside_a_request():
    async def check():
        thread = await sync_to_async(threading.current_thread)()
        assert orm_threads(asyncio.get_running_loop()) == (thread,)

    async def request():
        async with ThreadSensitiveContext() as context:
            await check()
            assert context in executors_by_context()

    asyncio.run(check())
    asyncio.run(request())


def test_orm_thread_is_blocked_only_while_application_code_waits_in_it():
    async def check():
        loop = asyncio.get_running_loop()
        release = threading.Event()
        assert not orm_is_blocked(loop)
        waiting = asyncio.create_task(sync_to_async(lambda: release.wait(30))())
        while not (orm_is_blocked(loop) or waiting.done()):  # noqa: ASYNC110  a thread cannot signal that it blocks
            await asyncio.sleep(0)
        release.set()
        assert await waiting

    asyncio.run(check())
    async_to_sync(check)()
