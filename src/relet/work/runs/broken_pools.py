"""Cope with the process pools of tasks that a stop signal has broken.

A service manager may send SIGTERM to all processes of a service, which kills a pool's processes while the worker drains.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from threading import Event

from relet.introspection.heap import live_instances
from relet.introspection.stdlib import is_pool_terminated
from relet.job.error_matching import causes
from relet.runtime.clock import MS, SECOND, pause
from relet.runtime.threads import Thread
from relet.store.connections.caller import loop_runs_here

POLL_US = 10 * MS
STOP_WAIT_US = SECOND
"""How long a job whose pool has broken waits for its worker to act on the same signal."""
STOP_WAIT_ON_LOOP_US = 100 * MS
"""The same for an async job, whose wait delays the others."""
TERMINATE_WAIT_S = 1
BEFORE_POOLS = 16
"""At exit, `multiprocessing` runs its finalizers in descending priority. A pool's has 15."""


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


def limit_wait_for_pools_at_exit() -> None:
    """Keep a `multiprocessing.Pool` that is still open from hanging the exit of this process.

    Python terminates each pool at exit. That waits forever for a lock if an idle process was killed while holding it.
    """
    if (pools := sys.modules.get("multiprocessing.pool")) is None:
        return
    with suppress(Exception):  # The worker must stop even if no thread can start, or if a test has mocked the class.
        for pool in live_instances(pools.Pool):
            if not (isinstance(pool, pools.ThreadPool) or is_pool_terminated(pool)):
                _call_briefly_at_exit(pool.terminate)


def _call_briefly_at_exit(terminate: Callable[[], object]) -> None:
    from multiprocessing.util import Finalize

    is_exiting = Event()

    def terminate_at_exit() -> None:
        is_exiting.wait()
        terminate()

    def begin_and_wait() -> None:
        is_exiting.set()
        thread.join(TERMINATE_WAIT_S)

    # Start the thread now, because Python 3.12 starts none during its exit.
    thread = Thread(target=terminate_at_exit, name="relet-pool-exit", daemon=True)
    thread.start()
    Finalize(None, begin_and_wait, exitpriority=BEFORE_POOLS)
