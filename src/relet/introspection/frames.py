"""Read the call stack and tracebacks."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Generator, Iterator
from contextlib import contextmanager
from functools import lru_cache
from inspect import CO_GENERATOR
from itertools import dropwhile, islice
from traceback import walk_stack, walk_tb
from types import CodeType, FrameType, FunctionType, TracebackType
from typing import Any

MAIN_MODULES = ("__main__", "__mp_main__")
"""The names of the main module, in its own process and in a child that runs it again."""

_THREAD_POOL_PACKAGES = ("anyio", "asgiref", "concurrent", "threading")


def module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def package_of(frame: FrameType) -> str:
    return module_of(frame).partition(".")[0]


def stack_from(top: FrameType) -> Iterator[FrameType]:
    """Yield a frame and then its callers."""
    return (frame for frame, _ in walk_stack(top))


def is_frame_of(frame: FrameType, function: Callable[..., object]) -> bool:
    return frame.f_code is function.__code__


def is_called_by_pooled_generator(*, through: str) -> bool:
    """Return whether the module named `through` was called by a generator that a thread pool is advancing."""
    in_generator = False
    for frame in dropwhile(lambda frame: module_of(frame) == through, stack_from(sys._getframe(1))):
        if frame.f_code.co_flags & CO_GENERATOR:
            in_generator = in_generator or module_of(frame) != through
        elif module_of(frame) != "contextlib":
            return in_generator and package_of(frame) in _THREAD_POOL_PACKAGES
    return False


@contextmanager
def before_lines(lines: Collection[tuple[str, int]], callback: Callable[[], object]) -> Generator[None]:
    """Call `callback` whenever this thread is about to run one of these lines, each given with its file. It may raise."""
    files = {file for file, _ in lines}

    def trace(frame: FrameType, event: str, _argument: object) -> Any:
        if event == "line" and (frame.f_code.co_filename, frame.f_lineno) in lines:
            callback()
        return trace if frame.f_code.co_filename in files else None

    outer = sys.gettrace()
    sys.settrace(trace if lines else outer)
    try:
        yield
    finally:
        sys.settrace(outer)


def with_calling_frames(error: Exception, is_outermost: Callable[[FrameType], bool]) -> Exception:
    """Extend an error's traceback to the outermost caller, as if the error had propagated that far."""
    traceback = error.__traceback__
    frame = sys._getframe() if traceback is None else traceback.tb_frame
    while not is_outermost(frame) and (frame := frame.f_back) is not None:
        traceback = TracebackType(traceback, frame, frame.f_lasti, frame.f_lineno)
    return error.with_traceback(traceback)


def file_of(traceback: TracebackType) -> str:
    return traceback.tb_frame.f_code.co_filename


def traceback_lines(error: BaseException) -> list[tuple[str, int]]:
    """Return the file and line number of each entry in an error's traceback, outermost first."""
    return [(frame.f_code.co_filename, line) for frame, line in walk_tb(error.__traceback__)]


def empty_frame(file: str, function: str, line: int) -> FrameType:
    """Create a frame for a synthetic traceback.

    The frame is taken from a generator that is never started, so it has no local variables and no calling frame.
    """
    code = _never_started.__code__.replace(co_filename=file, co_name=function, co_firstlineno=line)
    return FunctionType(code, {})().gi_frame


def _never_started() -> Iterator[None]:
    yield


def is_called_from(*packages: str) -> bool:
    """Return whether code of one of these packages or modules is among the callers."""
    return any(module_of(frame).startswith(packages) for frame in stack_from(sys._getframe(1)))


def importing_modules() -> list[str]:
    """Return the modules whose top level is running in this thread, innermost first. The main module is left out."""
    names = [module_of(frame) for frame in stack_from(sys._getframe(1)) if frame.f_code.co_name == "<module>"]
    return [name for name in names if name in sys.modules and name not in MAIN_MODULES]


def calling_frames() -> Iterator[FrameType]:
    """Yield the frames of the callers. In a greenlet, as under SQLAlchemy's asyncio API, those of its parents follow."""
    yield from stack_from(sys._getframe(1))
    greenlet = sys.modules["greenlet"].getcurrent() if "greenlet" in sys.modules else None
    while (greenlet := greenlet and greenlet.parent) is not None:
        if greenlet.gr_frame is not None:
            yield from stack_from(greenlet.gr_frame)


def calling_line(*, outside: tuple[str, ...]) -> str:
    """Return the file and line of the nearest caller whose module does not begin with one of these prefixes."""
    for frame in calling_frames():
        if not frame.f_globals.get("__name__", "").startswith(outside):
            return f"{frame.f_code.co_filename}:{frame.f_lineno}"
    return "an unknown line"


def current_lines(frame: FrameType) -> tuple[str, int, int, int]:
    """Return a frame's file, the first line of its function, and the first and last line of the running expression."""
    code = frame.f_code
    return code.co_filename, code.co_firstlineno, *_lines_at(code, frame.f_lasti)


@lru_cache(4096)
def _lines_at(code: CodeType, offset: int) -> tuple[int, int]:
    first, last, *_ = next(islice(code.co_positions(), max(offset, 0) // 2, None))
    return first or 0, last or 0
