"""Recognize the error of a task whose process pool a stop signal has broken.

A service manager may send SIGTERM to all processes of a service, which kills a pool's processes while the worker drains.
"""

from __future__ import annotations

import sys
from collections.abc import Callable

from relet.job.error_matching import causes
from relet.runtime.clock import MS, SECOND, pause
from relet.store.connections.caller import loop_runs_here

POLL_US = 10 * MS
STOP_WAIT_US = SECOND
"""How long a job whose pool has broken waits for its worker to act on the same signal."""
STOP_WAIT_ON_LOOP_US = 100 * MS
"""The same for an async job, whose wait delays the others."""


def was_broken_by_stop(error: BaseException, is_stopping: Callable[[], bool]) -> bool:
    """Return whether the error is that of a `ProcessPoolExecutor` that has lost a process while the worker stops."""
    executors = sys.modules.get("concurrent.futures.process")
    if executors is None or not any(isinstance(each, executors.BrokenProcessPool) for each in causes(error)):
        return False
    for _ in range((STOP_WAIT_ON_LOOP_US if loop_runs_here() else STOP_WAIT_US) // POLL_US):
        if is_stopping():
            return True
        pause(POLL_US)
    return False
