"""Test timeouts and shared results in the thread pool that handles web requests."""

import asyncio
from collections.abc import Iterator
from threading import Event

import pytest

from relet import App
from relet.clock import ManualClock
from relet.errors import OutcomeUnknown, StoreUnavailable
from relet.store.port.store import Store
from relet.web.request_pool import RequestPool


@pytest.fixture
def pool(shared_url: str) -> Iterator[RequestPool]:
    with App(shared_url, clock=ManualClock()) as app:
        pool = RequestPool(app, threads=1)
        yield pool
        pool.close()


def test_timed_out_request_is_dropped_only_if_it_has_not_started(pool: RequestPool):
    begun, go_on, done = Event(), Event(), list[str]()

    def slow(_store: Store) -> None:
        begun.set()
        go_on.wait(100)
        done.append("slow")

    async def ask() -> None:
        asking = asyncio.create_task(pool.run(slow, 10_000, timeout_error=OutcomeUnknown))
        await asyncio.sleep(0)
        # Block the event loop. On a busy machine it could otherwise time out the request before it starts.
        assert begun.wait(100)
        with pytest.raises(OutcomeUnknown, match="did not respond"):
            await asking
        with pytest.raises(StoreUnavailable, match="Nothing was done"):
            await pool.run(lambda _store: done.append("never"), 10_000, timeout_error=OutcomeUnknown)
        go_on.set()
        assert await pool.run(lambda store: store.now() > 0)

    asyncio.run(ask())
    assert done == ["slow"]


def test_identical_concurrent_requests_are_computed_once_even_if_one_caller_cancels(pool: RequestPool):
    begun, go_on, made = Event(), Event(), iter(range(10))

    def slow(_store: Store) -> int:
        begun.set()
        go_on.wait(100)
        return next(made)

    async def ask() -> None:
        asking = [asyncio.create_task(pool.run_shared("a", slow)) for _ in range(4)]
        await asyncio.to_thread(begun.wait, 100)
        asking.pop(0).cancel()
        go_on.set()
        assert await asyncio.gather(*asking) == [0, 0, 0]
        assert await pool.run_shared("a", slow) == 0
        pool.cache.clear()
        assert await pool.run_shared("a", slow) == 1

    asyncio.run(ask())
