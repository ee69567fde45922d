"""Attribute a warning to the application's own line of code."""

from __future__ import annotations

import sys
from traceback import walk_stack

_FRAMEWORKS = ("relet", "django", "django_tasks")


def caller_stacklevel() -> int:
    """Return the `stacklevel` for `warnings.warn` that points at the user's code, skipping Relet's and Django's frames."""
    frames = walk_stack(sys._getframe(1))  # pyright: ignore[reportPrivateUsage]  a documented function
    packages = (frame.f_globals.get("__name__", "").partition(".")[0] for frame, _ in frames)
    return next((level for level, package in enumerate(packages, 1) if package not in _FRAMEWORKS), 1)
