"""The harness's awaitable methods run async tasks on the test's own event loop."""

import asyncio

from relet import App, AsyncFlow
from relet.testing import relet_test


def test_every_awaitable_method_runs_tasks_on_the_tests_loop():
    app = App("sqlite:///:memory:")
    loops = []

    @app.task
    async def note() -> None:
        loops.append(asyncio.get_running_loop())

    @app.task
    def blocking() -> None:
        note.enqueue()

    @app.task
    async def flow(flow: AsyncFlow) -> None:
        await flow.step(note.call())

    async def test():
        with relet_test(app) as t:
            await blocking.aenqueue()
            assert await t.arun_until_idle() == 2
            await note.options(delay="1h").aenqueue()
            assert await t.aplay("2h") == 1
            await note.aenqueue()
            await t.acrash(note)
            assert await t.arun_at_most({note: 1}) == 1
            await note.aenqueue()
            await t.azombie(note)
            assert len(loops) == 6
            assert await t.acrash_everywhere(flow, reset=note) > 1
        assert set(loops) == {asyncio.get_running_loop()}

    asyncio.run(test())
