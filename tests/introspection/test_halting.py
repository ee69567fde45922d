"""Check that a thread of this version of Python is halted in its own code, without leaking a lock or a tracer."""

import logging
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress
from pathlib import Path
from queue import SimpleQueue

import pytest

from relet.errors import Halted
from relet.formats.textsafe import is_library_file
from relet.introspection.halting import HaltableThreads
from relet.introspection.own_code import OwnCode
from tests.support.waiting import WAIT_SECONDS


class Call:
    """A function in a thread. It gets this object, and can block in `pause` until it has been halted."""

    def __init__(self, function, *, caller=None):
        self.done = []
        self.group = HaltableThreads()
        self.paused = SimpleQueue()
        self.resumed = SimpleQueue()
        self._own_code = OwnCode(function, is_library_file)
        self._thread = threading.Thread(target=self._run, args=(caller or function,), daemon=True)
        self._thread.start()

    def _run(self, function):
        try:
            with self.group:
                function(self)
        except Halted:
            self.done.append("halted")
        self.tracer = sys.gettrace()

    def pause(self):
        return self.paused.put(None) or self.resumed.get(timeout=WAIT_SECONDS)

    def halt(self):
        self.paused.get(timeout=WAIT_SECONDS)
        self.group.halt(self._own_code)
        return self

    def finish(self):
        self.resumed.put(None)
        self._thread.join(WAIT_SECONDS)
        assert not self._thread.is_alive()
        return self.done


def two_effects(call):
    call.pause()
    call.done.append("effect")


def comprehension(call):
    return [call.pause() if n == 0 else call.done.append(n) for n in range(3)]


def callback_of_a_builtin(call):
    def send(n):
        return call.done.append(n) if n else call.pause()

    return list(map(send, range(3)))


@pytest.mark.parametrize("function", [two_effects, comprehension, callback_of_a_builtin])
def test_thread_is_halted_before_its_next_effect(function):
    assert Call(function).halt().finish() == ["halted"]


def test_function_that_has_not_begun_is_halted_too():
    assert Call(two_effects, caller=lambda call: call.pause() or two_effects(call)).halt().finish() == ["halted"]


def test_call_that_begins_after_the_halt_does_not_run():
    group = HaltableThreads()
    group.halt(OwnCode(two_effects, is_library_file))
    with pytest.raises(Halted), group:
        pytest.fail("the call has run")
    assert not group.members


def clean_up(call):
    call.pause()
    call.done.append("cleaned")


def in_finally(call):
    try:
        pass
    finally:
        clean_up(call)
    call.done.append("effect")


def in_except(call):
    try:
        int("x")
    except ValueError:
        clean_up(call)
    call.done.append("effect")


@contextmanager
def cleaning_up(call):
    yield
    clean_up(call)


def in_exit(call):
    with cleaning_up(call):
        pass
    call.done.append("effect")


@pytest.mark.parametrize("function", [in_finally, in_except, in_exit])
def test_cleanup_finishes_first(function):
    assert Call(function).halt().finish() == ["cleaned", "halted"]


def test_thread_is_halted_only_once():
    def catching(call):
        with suppress(Halted):
            two_effects(call)
        call.done.append("cleaned")

    assert Call(catching).halt().finish() == ["cleaned"]


def test_other_thread_in_the_same_function_goes_on():
    halted, other = Call(two_effects).halt(), Call(two_effects)
    assert (other.finish(), halted.finish()) == (["effect"], ["halted"])


def test_end_of_one_halt_does_not_end_another_in_the_same_function():
    first, second = Call(two_effects).halt(), Call(two_effects).halt()
    assert (first.finish(), second.finish()) == (["halted"], ["halted"])


@pytest.mark.parametrize("function", [two_effects, lambda call: call.pause()], ids=["halted", "returned"])
def test_nothing_is_traced_afterwards(function):
    call = Call(function).halt()
    call.finish()
    assert call.tracer is None
    if sys.version_info >= (3, 12):
        assert "relet" not in map(sys.monitoring.get_tool, range(6))
        assert not sys.monitoring.get_local_events(4, function.__code__)


@pytest.mark.slow
def test_halts_at_random_moments_leak_no_lock():
    locks = [threading.Lock() for _ in range(3)]
    log = logging.Logger("busy")  # noqa: LOG001  it stays out of the process's tree of loggers
    log.addHandler(handler := logging.Handler())
    handler.emit = id

    def busy(call):
        call.paused.put(None)
        while True:
            with locks[0]:
                for n in range(3):
                    try:  # noqa: SIM105  the bytecode of a nested `try` is the subject
                        log.info("a line")
                    except ValueError:
                        pass
                    if n:
                        log.info("a line")
            locks[1].acquire()
            log.info("a line")
            try:
                log.info("a line")
            finally:
                locks[1].release()
            if locks[2].acquire(timeout=1):
                try:
                    log.info("a line")
                finally:
                    locks[2].release()

    for _ in range(50):
        calls = [Call(busy) for _ in range(3)]
        assert [call.halt().finish() for call in calls] == [["halted"]] * 3
        assert not any(lock.locked() for lock in locks)


BESIDE_ANOTHER_TRACER = """
import sys, threading
from tests.introspection.test_halting import Call, two_effects

in_hook, may_leave = threading.Event(), threading.Event()

def hook(event, args):
    if event == "sys.settrace" and threading.current_thread().name == "debugger":
        in_hook.set()
        may_leave.wait()

sys.addaudithook(hook)
call = Call(two_effects)
if sys.argv[1] == "after":
    call.halt()
threading.Thread(target=sys.settrace, args=(None,), name="debugger", daemon=True).start()
in_hook.wait()
if sys.argv[1] == "before":
    call.halt()
print(*call.finish())
"""


@pytest.mark.slow
@pytest.mark.parametrize("when", ["before", "after"])
def test_thread_is_halted_while_another_one_sets_a_tracer(when):
    """Python 3.11 then refuses to set one. An audit hook cannot be removed, so this needs its own process."""
    command = [sys.executable, "-c", BESIDE_ANOTHER_TRACER, when]
    ran = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert (ran.stdout, ran.stderr) == ("halted\n", "")


WITHOUT_TRACING = """
import sys
from tests.introspection.test_halting import Call, OwnCode, is_library_file, two_effects

def forbid(event, args):
    if event in ("sys.settrace", "sys.monitoring.register_callback"):
        raise RuntimeError

call = Call(two_effects)
call.paused.get()
sys.addaudithook(forbid)
print(call.group.halt(OwnCode(two_effects, is_library_file)))
"""


@pytest.mark.slow
def test_refusal_of_tracing_is_reported():
    command = [sys.executable, "-c", WITHOUT_TRACING]
    ran = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert "forbids Python's tracing" in ran.stdout
