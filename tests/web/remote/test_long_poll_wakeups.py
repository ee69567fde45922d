"""Test which long polls of remote workers are woken when a job arrives."""

import asyncio
from contextlib import closing

from relet import App
from relet.web.remote.maintenance import Waiters


def test_new_job_wakes_only_the_long_polls_of_its_queue(app: App):
    async def wait(waiters: Waiters) -> None:
        with (
            waiters.watching(["video"]) as unrelated,
            waiters.watching(["images"]) as first,
            waiters.watching(["video", "images"]) as second,
        ):
            app.enqueue_by_name("resize", {}, queue="images")
            waiters.notify()
            await asyncio.wait_for(asyncio.gather(first.wait(), second.wait()), 45)
            assert not unrelated.is_set()

    with closing(Waiters(app.open_store)) as waiters:
        asyncio.run(wait(waiters))
