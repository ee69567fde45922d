"""Make another thread raise `Halted` at the next safe point of the application's own code (see `safe_points.py`).

An exception from `PyThreadState_SetAsyncExc` can land anywhere, such as between taking a lock and the `try` that frees
it. Here the thread raises the exception itself, from a tracer that exists only between the request and that moment.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from threading import get_ident
from types import CodeType, FrameType
from typing import Any, NamedTuple, NoReturn

from relet.errors import Halted
from relet.introspection.frames import module_of, stack_from
from relet.introspection.own_code import OwnCode
from relet.introspection.safe_points import has_source, may_be_cleaning_up, safe_points
from relet.introspection.waits import end_wait
from relet.runtime.forksafe import ProcessLock

_STACK_TRIES = 10


class _Watch(NamedTuple):
    """What the tracer needs in order to halt one thread."""

    own_code: OwnCode
    functions: dict[int, tuple[CodeType, frozenset[int]]]
    """The code in which the thread may be halted, with its safe points, by its `id`."""


# Python's tracing belongs to the whole process, so this state does too.
_LOCK = ProcessLock()
_WATCHES: dict[int, _Watch] = {}


class HaltableThreads:
    """A group of threads that can be halted together. A thread belongs to it while it is inside `with group:`."""

    __slots__ = ("is_halted", "members")

    def __init__(self) -> None:
        self.is_halted = False
        self.members: dict[int, int] = {}
        """The interpreter's state of each thread in the group, by thread id."""

    def __enter__(self) -> None:
        self.members[get_ident()] = _thread_state()
        if self.is_halted:
            self.__exit__()
            raise Halted

    def __exit__(self, *_: object) -> None:
        # A thread leaves before it reads the flag, and `halt` sets the flag before it lists the threads.
        del self.members[get_ident()]
        if self.is_halted:
            _end_watch()

    def halt(self, own_code: OwnCode) -> str | None:
        """Make each thread raise `Halted` once, in an own function that it is running now, or in that of the task.

        End its wait for a subprocess or a coroutine. If a thread cannot be halted, return why.
        """
        with _LOCK.here():
            if self.is_halted:
                return None
            self.is_halted = True
            obstacles = [_halt_thread(ident, state, own_code) for ident, state in self.members.copy().items()]
        return next(filter(None, obstacles), None)


def _halt_thread(ident: int, state: int, own_code: OwnCode) -> str | None:
    if not (stack := _stack_of(ident)):
        return "it runs in a greenlet"
    frames = list(filter(own_code.runs_in, stack))
    codes = [code for code in (own_code.entry, *(frame.f_code for frame in frames)) if code is not None]
    _WATCHES[ident] = _Watch(own_code, {id(code): (code, safe_points(code)) for code in codes})
    is_traced = False
    with suppress(Exception):  # An audit hook may forbid tracing.
        is_traced = _start_tracing(state, frames, codes)
    with suppress(Exception):  # The wait may just have ended.
        if end_wait(stack, own_code, _raise_halted):
            return None
    if not is_traced:
        return "another tool occupies or forbids Python's tracing"
    if not codes:
        return "it runs none of the application's own code"
    return None if all(map(has_source, codes)) else "its source file is missing or has changed"


def _stack_of(ident: int) -> list[FrameType]:
    """Return the frames of a running thread. A generator that yields meanwhile loses its caller, so that is retried."""
    stack: list[FrameType] = []
    for _ in range(_STACK_TRIES):
        top = sys._current_frames().get(ident)
        stack = [] if top is None else list(stack_from(top))
        if not stack or module_of(stack[-1]) == "threading":
            break
    return stack


def _is_safe_point(watch: _Watch, code: CodeType, offset: int) -> bool:
    return id(code) in watch.functions and offset in watch.functions[id(code)][1]


def _halt_if_safe(frame: FrameType, offset: int) -> None:
    watch = _WATCHES.get(get_ident())
    if watch is None or not _is_safe_point(watch, frame.f_code, offset):
        return
    if not any(map(may_be_cleaning_up, filter(watch.own_code.runs_in, stack_from(frame)))):
        _raise_halted()


def _raise_halted() -> NoReturn:
    _end_watch()
    raise Halted


def _end_watch() -> None:
    with _LOCK.here():
        if (watch := _WATCHES.pop(get_ident(), None)) is not None:
            _stop_tracing(code for code, _ in watch.functions.values())


if sys.version_info >= (3, 12):
    _TOOL_NAME = "relet"
    _UNRESERVED_TOOLS = (4, 3)
    _INSTRUCTION = sys.monitoring.events.INSTRUCTION
    _thread_state = int  # `sys.monitoring` needs no state.

    def _tool_named(name: str | None) -> int | None:
        return next((tool for tool in _UNRESERVED_TOOLS if sys.monitoring.get_tool(tool) == name), None)

    def _start_tracing(_state: int, _frames: list[FrameType], codes: list[CodeType]) -> bool:
        if (tool := _tool_named(_TOOL_NAME)) is None:
            if (tool := _tool_named(None)) is None:
                return False
            sys.monitoring.use_tool_id(tool, _TOOL_NAME)
            sys.monitoring.register_callback(tool, _INSTRUCTION, _on_instruction)
        for code in codes:
            sys.monitoring.set_local_events(tool, code, _INSTRUCTION)
        return True

    def _on_instruction(code: CodeType, offset: int) -> object:
        """Handle an instruction of watched code. Every thread that runs this code gets here, so most are switched off."""
        watches = [watch for watch in _WATCHES.copy().values() if id(code) in watch.functions]
        if watches and not _is_safe_point(watches[0], code, offset):
            return sys.monitoring.DISABLE
        _halt_if_safe(sys._getframe(1), offset)
        return None

    def _stop_tracing(codes: Iterable[CodeType]) -> None:
        if (tool := _tool_named(_TOOL_NAME)) is None:
            return
        for code in codes:
            if not any(id(code) in watch.functions for watch in _WATCHES.values()):
                sys.monitoring.set_local_events(tool, code, 0)
        if not _WATCHES:
            sys.monitoring.register_callback(tool, _INSTRUCTION, None)
            sys.monitoring.free_tool_id(tool)

else:
    import ctypes

    _TRACER_LOCK = ProcessLock()
    _CTracer = ctypes.PYFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_void_p, ctypes.c_int, ctypes.c_void_p)
    _thread_state = ctypes.PYFUNCTYPE(ctypes.c_void_p)(("PyThreadState_Get", ctypes.pythonapi))
    _set_trace = ctypes.PYFUNCTYPE(ctypes.c_int, ctypes.c_void_p, _CTracer, ctypes.c_void_p)(
        ("_PyEval_SetTrace", ctypes.pythonapi)
    )

    def _change_tracer(change: Callable[..., object], *args: object) -> bool:
        """Make a call that sets a tracer, and return whether it worked. A callback of ctypes must never raise.

        While one such call is in an audit hook, Python refuses the next, and sets that error in the target thread, at
        any instruction of a library. So these calls take turns, and a harmless one goes first, in case a debugger's is
        under way. Nothing needs the lock for long, unless a finalizer waits for the very thread that is waiting here.
        """
        lock = _TRACER_LOCK.here()
        has_changed = False
        if lock.acquire(timeout=1):
            with suppress(Exception):
                sys.settrace(sys.gettrace())
            with suppress(Exception):
                change(*args)
                has_changed = True
            lock.release()
        return has_changed

    @_CTracer
    def _install_tracer(*_: object) -> int:
        """Switch to an ordinary tracer at the thread's first event. A callback of ctypes could not raise `Halted`."""
        _change_tracer(sys.settrace, _on_call)
        return 0

    def _start_tracing(state: int, frames: list[FrameType], _codes: list[CodeType]) -> bool:
        for frame in frames:
            _trace_frame(frame)
        return _change_tracer(_set_trace, state, _install_tracer, None)

    def _trace_frame(frame: FrameType) -> None:
        frame.f_trace = _on_instruction
        frame.f_trace_opcodes = True

    def _on_call(frame: FrameType, _event: str, _argument: Any) -> None:
        if (watch := _WATCHES.get(get_ident())) is not None and id(frame.f_code) in watch.functions:
            _trace_frame(frame)

    def _on_instruction(frame: FrameType, event: str, _argument: Any) -> None:
        if event == "opcode":
            _halt_if_safe(frame, frame.f_lasti)

    def _stop_tracing(_codes: Iterable[CodeType]) -> None:
        _change_tracer(sys.settrace, None)
