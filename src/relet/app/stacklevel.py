"""Attribute a warning to the application's own line of code."""

from __future__ import annotations

import sys
from traceback import walk_stack

_FRAMEWORKS = ("relet", "django", "django_tasks")


def caller_stacklevel() -> int:
    """Return the `stacklevel` with which the calling function's warning names the first line outside Relet and Django."""
    frames = walk_stack(sys._getframe(1))  # pyright: ignore[reportPrivateUsage]  a documented function
    packages = (frame.f_globals.get("__name__", "").partition(".")[0] for frame, _ in frames)
    return next((level for level, package in enumerate(packages, 1) if package not in _FRAMEWORKS), 1)
