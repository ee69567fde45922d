"""Find out what `unittest` and pytest are running, and whether a test has called Relet."""

from __future__ import annotations

import sys
from collections.abc import Callable
from threading import main_thread
from types import FrameType

from relet.introspection.frames import module_of, package_of, stack_from

_APP_MODULES = ("relet.app.connect", "relet.app.enqueue", "relet.app.app")
_TEST_MODULE_NAMES = frozenset({"conftest", "test", "tests"})
_PATCHERS = ("_pytest.monkeypatch",)
"""The modules through which a test may set `app.settings`. The code that called them has chosen the store."""
_RUNNERS = ("unittest", "_pytest")
_UNITTEST = ("unittest.case", "unittest.suite")
"""The modules of `unittest` that call tests (`case`), and the setup and teardown of classes and modules (`suite`)."""
_UNITTEST_RUNS = frozenset((module, method) for module in _UNITTEST for method in ("run", "debug"))
_LOADER = "unittest.loader"
_TEST_CALLERS = (*_UNITTEST, "_pytest.python")


def is_unittest_on_stack() -> bool:
    """Return whether `unittest` is loading or running tests in the main thread.

    This inspects the call stack, because the global state of `unittest` looks the same after a test run has ended.
    Tests in another thread, such as a server's self-check, run beside real work, whose jobs must be stored.
    """
    if "unittest.case" not in sys.modules:
        return False
    frames = sys._current_frames()
    main = frames.get(main_thread().ident or 0)  # Under gevent, this is the id of a greenlet.
    return any(
        (module_of(frame), frame.f_code.co_name) in _UNITTEST_RUNS or module_of(frame) == _LOADER
        for top in (frames.values() if main is None else [main])
        for frame in stack_from(top)
    )


def is_unittest_running() -> bool:
    """Return whether a runner of `unittest` is at work. This reads the stack only if a runner has been started."""
    return bool(getattr(sys.modules.get("unittest.signals"), "_results", ())) and is_unittest_on_stack()


def add_unittest_cleanup(cleanup: Callable[[], None]) -> bool:
    """Run `cleanup` after the current `unittest` test, or after its class if the class is being set up.

    Returns False if there is no such test.
    """
    # unittest has no hook for the end of the current test, so find the test case on the call stack.
    # Search the main thread's stack, because async tests and live servers call this from another thread.
    for frame in stack_from(sys._current_frames()[main_thread().ident or 0]):
        name = frame.f_code.co_name
        if name == "run" and module_of(frame) == "unittest.case":
            frame.f_locals["self"].addCleanup(cleanup)
            return True
        if name == "setUpClass" and "cls" in frame.f_locals:
            frame.f_locals["cls"].addClassCleanup(cleanup)
            return True
    return False


def is_chosen_by_test(url_or_settings: object) -> bool:
    """Return whether test code passed this database URL or `Settings` object to the app.

    This searches the call stack for a test or a test helper. It returns False for a URL that is hard-coded in the
    application, even if a test called the application.
    """
    if not any(runner in sys.modules for runner in _RUNNERS):
        return False
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and module_of(frame) in (*_APP_MODULES, *_PATCHERS):
        frame = frame.f_back
    if frame is not None and package_of(frame) == "relet":
        # An app that Relet itself creates, as for a CLI command, keeps its URL and gets no in-memory test database.
        return True
    is_literal = frame is not None and url_or_settings in frame.f_code.co_consts
    while frame is not None and package_of(frame) not in ("importlib", "_frozen_importlib", *_RUNNERS):
        if _is_test(frame):
            return True
        if is_literal:
            return False
        frame = frame.f_back
    return False


def _is_test(frame: FrameType) -> bool:
    """Return whether the frame belongs to a test module, judging by the module's name.

    A function in `__main__` counts if a test library has called it.
    """
    name = module_of(frame)
    if name == "__main__":
        return frame.f_code.co_name != "<module>" and any(
            module_of(each) in _TEST_CALLERS for each in stack_from(frame)
        )
    return any(
        part in _TEST_MODULE_NAMES or part.startswith("test_") or part.endswith("_test") for part in name.split(".")
    )
