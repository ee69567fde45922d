"""Waiting for what other threads and processes do: the one place where a test asks again and again."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

PATIENCE = 45.0
"""Seconds: enough for a process to start on a slow and busy machine, less than the leases that no test means to wait for."""
PAUSE = 0.005


def until(look: Callable[[], T | None], seconds: float = PATIENCE, pause: float = PAUSE) -> T:
    """What `look` finds, as soon as it finds something."""
    limit = time.monotonic() + seconds
    while not (found := look()):
        assert time.monotonic() < limit, "it did not happen in time"
        time.sleep(pause)
    return found
