"""Tell the application's own code from that of Python, Relet and other libraries."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from types import CodeType, FrameType

from relet.introspection.frames import package_of


class OwnCode:
    """The code of the application that has declared a task. The task's package counts even if it is installed."""

    def __init__(self, task_function: Callable[..., object], is_library_file: Callable[[str], bool]) -> None:
        self._is_library_file = is_library_file
        function = inspect.unwrap(task_function)
        package = str(getattr(function, "__module__", "")).partition(".")[0]
        self._package = None if package == "relet" or package in sys.stdlib_module_names else package
        code = getattr(function, "__code__", None)
        self.entry = code if isinstance(code, CodeType) and self._includes(code, package) else None
        """The code of the task's function, if that is the application's own."""

    def runs_in(self, frame: FrameType) -> bool:
        return self._includes(frame.f_code, package_of(frame))

    def _includes(self, code: CodeType, package: str) -> bool:
        if code.co_filename.startswith("<"):  # A library has generated it, as for a dataclass or a decorator.
            return False
        return package == self._package or not self._is_library_file(code.co_filename)
