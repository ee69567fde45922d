"""Test which database outages end a wait, such as the wait for a job's result."""

import asyncio
from contextlib import closing

import pytest

from relet.app.aio import Pause, Threads, Waiting, await_, wait
from relet.errors import StoreUnavailable

pytestmark = pytest.mark.parametrize("is_async", [False, True])


def wait_until_done(answers: list[str], is_async: bool) -> str:
    """Wait with a poll that gives these answers in turn. The answer "down" is an outage."""

    def poll() -> str:
        if (answer := answers.pop(0)) == "down":
            raise StoreUnavailable("The database is down.")
        return answer

    def waiting() -> Waiting[str, str]:
        while (answer := (yield Pause())) != "done":
            pass
        return answer

    if not is_async:
        return wait(waiting(), poll)
    with closing(Threads()) as threads:
        return asyncio.run(await_(waiting(), poll, threads))


def test_wait_continues_through_an_outage(is_async: bool) -> None:
    assert wait_until_done(["running", "down", "down", "done"], is_async) == "done"


def test_wait_fails_if_its_first_poll_cannot_reach_the_database(is_async: bool) -> None:
    with pytest.raises(StoreUnavailable):
        wait_until_done(["down", "done"], is_async)
