"""Check that a halted thread stops waiting in `subprocess` and `asyncio` on this version of Python."""

import asyncio
import subprocess
import sys
from contextlib import closing

import pytest

from relet.formats.textsafe import is_library_file
from relet.introspection.live_stacks import frames_of_thread
from relet.introspection.own_code import OwnCode
from tests.introspection.test_halting import Call
from tests.support.waiting import until

FOREVER = [sys.executable, "-c", "import time; time.sleep(600)"]


def halt_in(function, waiting_function: str) -> Call:
    call = Call(function)
    until(lambda: waiting_function in [frame.name for frame in frames_of_thread(next(iter(call.group.members), None))])
    assert call.group.halt(OwnCode(function, is_library_file)) is None
    return call


@pytest.mark.parametrize(
    ("run", "waiting_function"),
    [(subprocess.run, "wait"), (subprocess.check_call, "wait"), (subprocess.check_output, "communicate")],
)
def test_killed_process_is_taken_for_neither_a_result_nor_a_failure(run, waiting_function):
    def convert(call):
        try:
            call.done.append(run(FOREVER))
        except subprocess.CalledProcessError:
            call.done.append("failed")
        finally:
            call.done.append("cleaned")

    assert halt_in(convert, waiting_function).finish() == ["cleaned", "halted"]


def test_process_of_a_finally_block_finishes(tmp_path):
    signal = tmp_path / "go"
    program = f"import os, time\nwhile not os.path.exists({str(signal)!r}): time.sleep(0.01)"

    def convert(call):
        try:
            pass
        finally:
            call.done.append(subprocess.call([sys.executable, "-c", program]))

    call = halt_in(convert, "wait")
    signal.touch()
    assert call.finish() == [0]


def with_run(body):
    asyncio.run(body)


def with_own_loop(body):
    with closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(body)


@pytest.mark.parametrize("run", [with_run, with_own_loop])
def test_coroutine_is_cancelled_after_its_finally_block(run):
    async def send_all(call):
        try:
            pass
        finally:
            await asyncio.to_thread(call.pause)
            call.done.append("cleaned")
        await asyncio.Event().wait()

    def send(call):
        try:
            run(send_all(call))
        except asyncio.CancelledError:
            call.done.append("cancelled")

    call = Call(send)
    until(lambda: "select" in [frame.name for frame in frames_of_thread(next(iter(call.group.members), None))])
    assert call.halt().finish() == ["cleaned", "cancelled"]
