"""Search all objects of this process. This is slow, so it belongs only on rare paths."""

from __future__ import annotations

import gc
from io import IOBase
from typing import TypeVar

T = TypeVar("T")


def live_instances(kind: type[T]) -> list[T]:
    """Return the instances of a class, except those that `gc.freeze()` has frozen.

    `isinstance` is avoided, because it would evaluate lazy proxies, such as Django's.
    """
    return [value for value in gc.get_objects() if issubclass(type(value), kind)]


def live_files() -> list[IOBase]:
    """Return all file objects. Each class is checked only once, because `issubclass` is slow for `IOBase`."""
    objects = gc.get_objects()
    file_types = {kind for kind in set(map(type, objects)) if hasattr(kind, "flush") and issubclass(kind, IOBase)}
    return [value for value in objects if type(value) in file_types]
