"""Find the name under which another process can import a task, so that a task can be pickled like a function."""

from __future__ import annotations

import sys
from contextlib import suppress
from pickle import PicklingError
from pkgutil import resolve_name
from typing import Any


def import_name(task: Any) -> str:
    """Return `module:name` for a task. Raises PicklingError if importing that name would not give this task."""
    module = getattr(task.fn, "__module__", "")
    # A task is usually importable under its function's name, but not after `other_name = app.task(function)`.
    # So also try the module's variables that refer to the task.
    variables = vars(sys.modules[module]) if module in sys.modules else {}
    names = (getattr(task.fn, "__qualname__", ""), *(name for name, value in variables.items() if value is task))
    for name in names:
        with suppress(AttributeError, ImportError, ValueError):
            if resolve_name(f"{module}:{name}") is task:
                return f"{module}:{name}"
    raise PicklingError(
        f"Task {task.name!r} cannot be sent to another process, because that process could not import it. "
        "Declare the task at the top level of its module, and pass the task itself instead of a copy from options()."
    )
