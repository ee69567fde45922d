"""Test that concurrent calls of `flow.run` share their transactions, and still succeed or are refused one by one."""

import asyncio

import pytest

from relet import App, AsyncFlow
from tests.support.waiting import until

CHILDREN = 30


@pytest.mark.slow
def test_closed_queue_holds_up_only_its_own_child(shared_url: str):
    ran: list[int] = []
    with App(shared_url) as app:

        @app.task
        def double(n: int) -> int:
            ran.append(n)
            return 2 * n

        @app.task
        async def gather(flow: AsyncFlow) -> list[int]:
            calls = [double.options(queue="closed" if n == 15 else "default").call(n) for n in range(CHILDREN)]
            return await asyncio.gather(*(flow.run(call, key=n) for n, call in enumerate(calls)))

        app.queues["closed"].close()
        with app.worker(queues=["default", "closed"], poll="50ms"):
            job = gather.enqueue()
            until(lambda: len(ran) == CHILDREN - 1)
            until(lambda: [step.key for step in app.flows.show(job.id).steps if step.error] == ["15"])
            app.queues["closed"].resume()
            assert job.result("45s") == [2 * n for n in range(CHILDREN)]
    assert sorted(ran) == list(range(CHILDREN))
