"""Test that async runs share an event loop without affecting each other."""

import asyncio
import threading
from contextvars import ContextVar
from random import Random

from msgspec.structs import replace

from relet import App
from relet.clock import ManualClock
from relet.job.outcome import Ended
from relet.store.connections.connectivity import ReconnectWindow, fail_fast_in_this_thread
from relet.work.executors.event_loop import LoopExecutor
from relet.work.runs.run import NullExecutor
from relet.work.runs.runner import Executors, Runner
from tests.support.units import SECOND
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
    loop, over = LoopExecutor(runner, len(bodies)), threading.Event()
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


def test_each_async_job_has_its_own_asyncio_task():
    names = set()

    async def quick() -> None:
        names.add(asyncio.current_task().get_name())

    assert ends_of(quick, quick, quick) == [(Ended.SUCCESS, "")] * 3
    assert len(names) == 3


def test_all_slots_can_block_in_to_thread_and_leave_a_thread_for_name_lookups():
    slots = 50
    all_inside = threading.Barrier(slots + 1, timeout=30)

    async def call() -> None:
        await asyncio.to_thread(all_inside.wait)

    async def call_twice() -> None:
        await asyncio.gather(call(), call())

    assert ends_of(*[call] * (slots - 1), call_twice) == [(Ended.SUCCESS, "")] * slots


def test_async_job_that_is_awaiting_does_not_block_other_async_jobs():
    last = asyncio.Event()

    async def waits() -> None:
        await last.wait()

    async def sets() -> None:
        last.set()

    assert ends_of(waits, waits, sets) == [(Ended.SUCCESS, "")] * 3


def test_context_variable_of_one_job_does_not_leak_to_the_next():
    async def first() -> None:
        WHO.set("first")

    async def second() -> None:
        assert WHO.get() == "nobody"

    assert ends_of(first, second) == [(Ended.SUCCESS, "")] * 2


def test_async_job_is_allowed_to_wait_for_the_database_to_reconnect():
    """The worker's own threads fail at once instead."""
    absence = ReconnectWindow(ManualClock())
    absence.end()

    async def patient() -> None:
        assert absence.left_us() > 0

    assert ends_of(patient) == [(Ended.SUCCESS, "")]
