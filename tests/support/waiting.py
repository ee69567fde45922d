"""Waiting for what other threads and processes do: the one place where a test asks again and again."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

PATIENCE = 45.0
"""Seconds: enough for a process to start on a slow and busy machine, less than the leases that no test means to wait for."""
PAUSE = 0.005


def until(look: Callable[[], T | None], seconds: float = PATIENCE, pause: float | None = None) -> T:
    """What `look` finds, as soon as it finds something. Without a `pause`, it looks less often the longer that takes."""
    began = time.monotonic()
    while not (found := look()):
        waited = time.monotonic() - began
        assert waited < seconds, "it did not happen in time"
        time.sleep(min(PAUSE + waited / 10, 10 * PAUSE) if pause is None else pause)
    return found
