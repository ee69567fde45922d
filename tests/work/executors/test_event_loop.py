"""Test that async runs which never suspend share one asyncio task, without any effect that they could observe."""

import asyncio
import threading
import weakref
from contextvars import ContextVar
from random import Random

import pytest
from msgspec.structs import replace

from relet import App
from relet.job.outcome import Ended
from relet.runtime.clock import SECOND, ManualClock
from relet.store.connections.connectivity import ReconnectWindow, fail_fast_in_this_thread
from relet.work.executors.event_loop import LoopExecutor
from relet.work.runs.run import NullExecutor
from relet.work.runs.runner import Executors, Runner
from tests.work.factories import claim

SESSION = b"s" * 16
WHO = ContextVar("who", default="nobody")


def ends_of(*bodies):
    """Start these functions as one batch of claims, and return the outcome and error of each.

    They are started from a thread that fails fast on store outages, as the consumer thread does.
    """
    app = App("sqlite:///:memory:")
    for n, body in enumerate(bodies):
        app.task(name=f"t{n}")(body)
    runner = Runner(app.tasks, ManualClock(), Random(0), lambda *_, **__: None, worker="w", cancel_grace_us=SECOND)
    loop, over = LoopExecutor(runner), threading.Event()
    runner.executors = Executors(loop, NullExecutor(), NullExecutor())
    runner.on_ended = lambda: runner.runs or over.set()
    runner.open(SESSION)

    def consumer_thread():
        fail_fast_in_this_thread()
        runner.start(SESSION, [replace(claim(n), task=f"t{n}") for n in range(len(bodies))])

    threading.Thread(target=consumer_thread).start()
    assert over.wait(45)
    loop.close()
    return [(one.ended, one.error) for _, one in sorted(runner.ended, key=lambda pair: pair[1].task)]


def test_async_jobs_that_never_yield_to_the_event_loop_share_one_asyncio_task():
    names = set()

    async def quick() -> None:
        names.add(asyncio.current_task().get_name())

    assert ends_of(quick, quick, quick) == [(Ended.SUCCESS, "")] * 3
    assert len(names) == 1


def test_async_job_that_is_awaiting_does_not_block_other_async_jobs():
    last = asyncio.Event()

    async def waits() -> None:
        await last.wait()

    async def sets() -> None:
        last.set()

    assert ends_of(waits, waits, sets) == [(Ended.SUCCESS, "")] * 3


TRACES = {
    "a context variable": lambda task, kept: WHO.set("first"),
    "a reference": lambda task, kept: kept.append(task),
    "a weak reference": lambda task, kept: kept.append(weakref.ref(task)),
    "a callback": lambda task, kept: task.add_done_callback(id),
    "a name": lambda task, kept: task.set_name("first"),
    "a cancel": lambda task, kept: task.cancel(),
    "a cancel for later": lambda task, kept: task.get_loop().call_soon(task.cancel),
}


@pytest.mark.parametrize("trace", TRACES)
def test_state_that_a_job_leaves_on_its_asyncio_task_does_not_leak_to_the_next_job(trace):
    kept, names = [], []

    async def first() -> None:
        TRACES[trace](asyncio.current_task(), kept)
        names.append(asyncio.current_task().get_name())

    async def second() -> None:
        await asyncio.sleep(0)
        assert WHO.get() == "nobody"
        assert asyncio.current_task().get_name() not in names

    assert ends_of(first, second) == [(Ended.SUCCESS, "")] * 2


def test_async_job_is_allowed_to_wait_for_the_database_to_reconnect():
    """The worker's own threads fail at once instead."""
    absence = ReconnectWindow(ManualClock())
    absence.end()

    async def patient() -> None:
        assert absence.left_us() > 0

    assert ends_of(patient) == [(Ended.SUCCESS, "")]
