"""Fork-safe replacements for a lock and for `cached_property`.

An ordinary lock that another thread holds during a fork stays locked forever in the child.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from threading import RLock
from typing import TYPE_CHECKING, Any

__all__ = ["ProcessLock", "cached_property"]


class ProcessLock:
    """A reentrant lock with a separate instance for each process, so that a forked child never inherits a held lock."""

    def __init__(self) -> None:
        self._locks: dict[int, RLock] = {}

    def here(self) -> RLock:
        """Return the lock of the calling process."""
        pid = os.getpid()
        return self._locks.get(pid) or self._locks.setdefault(pid, RLock())


if TYPE_CHECKING:
    from functools import cached_property  # noqa: TID251  type checkers know only the standard one
else:

    class cached_property:  # noqa: N801  it has the name of the standard decorator that it replaces
        """A replacement for `functools.cached_property`. Threads that compute the value at once all get the first one.

        The standard one shares a lock between all instances in Python 3.11, and later gives each thread its own value.
        """

        def __init__(self, compute: Callable[[Any], Any]) -> None:
            self.func = compute
            self.__doc__ = compute.__doc__

        def __get__(self, instance: object, owner: type | None = None) -> Any:
            return self if instance is None else vars(instance).setdefault(self.func.__name__, self.func(instance))
