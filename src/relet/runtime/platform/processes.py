"""Portable helpers for processes: register fork hooks, wait for Ctrl-C, and report features that Windows cannot
support.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from threading import Event

HAS_POSIX_PROCESSES = hasattr(os, "fork")
"""Whether this system has `fork`, POSIX signals and descriptors that child processes inherit. Windows does not."""


def refusal(feature: str, alternative: str) -> str:
    """Return the error message "{feature} is not available on Windows, so {alternative}.", or "" on a POSIX system.

    Call this for features that need `fork` or POSIX signals.
    """
    return "" if HAS_POSIX_PROCESSES else f"{feature} is not available on Windows, so {alternative}."


def register_at_fork(**hooks: Callable[[], object]) -> None:
    """Call `os.register_at_fork`, or do nothing on a system that cannot fork."""
    if HAS_POSIX_PROCESSES:
        os.register_at_fork(**hooks)


def wait_interruptibly(event: Event) -> None:
    """Wait until the event is set or Ctrl-C is pressed. Windows handles Ctrl-C only between waits."""
    while not event.wait(None if HAS_POSIX_PROCESSES else 0.2):
        pass
