"""Test which thread owns a transaction whose async caller was cancelled while the transaction began."""

import asyncio
from threading import Event, get_ident

import pytest

from relet.store.connections.caller import begin_in_own_thread
from tests.support.waiting import WAIT_SECONDS


@pytest.mark.parametrize("cancelled_during", ["begin", "hand-over"])
def test_abandoned_transaction_is_rolled_back_once_by_the_thread_that_owns_it(cancelled_during: str):
    reached, cancelled, undone = Event(), Event(), Event()
    owners, undoers = [], []

    class Transaction:
        def __init__(self) -> None:
            self.take_over(get_ident(), "begin")

        def take_over(self, thread: int, step: str = "hand-over") -> None:
            owners.append(thread)
            if step == cancelled_during:
                reached.set()
                assert cancelled.wait(WAIT_SECONDS)

    def undo() -> None:
        undoers.append(get_ident())
        undone.set()

    async def main() -> None:
        beginning = asyncio.create_task(begin_in_own_thread(Transaction, undo))
        assert await asyncio.to_thread(reached.wait, WAIT_SECONDS)
        beginning.cancel()
        if cancelled_during == "hand-over":
            cancelled.set()
        await asyncio.wait([beginning])
        cancelled.set()

    asyncio.run(main())
    assert undone.wait(WAIT_SECONDS)
    assert undoers == owners[-1:]
