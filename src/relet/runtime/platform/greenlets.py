"""Detect gevent's monkey-patching, after which all "threads" of a process are greenlets that share one real thread."""

from __future__ import annotations

import sys


def threads_are_greenlets() -> bool:
    """Return whether gevent has patched `threading`. A wait inside a C library then blocks the whole process."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and monkey.is_module_patched("threading")


# gevent patches `queue` after `threading`, and a Celery application may import Relet between the two.
_PATCHED_BEFORE_IMPORT = threads_are_greenlets() and sys.modules["gevent.monkey"].is_module_patched("queue")


def was_patched_too_late() -> bool:
    """Return whether gevent patched `threading` after Relet was imported, which leaves unpatched locks and queues."""
    return threads_are_greenlets() and not _PATCHED_BEFORE_IMPORT
