"""Let a worker's process exit although a stop signal has killed the processes of a task's `multiprocessing.Pool`."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from threading import Event

from relet.introspection.heap import live_instances
from relet.introspection.stdlib import is_pool_terminated
from relet.runtime.threads import Thread

TERMINATE_WAIT_S = 1
BEFORE_POOLS = 16
"""At exit, `multiprocessing` runs its finalizers in descending priority. A pool's has 15."""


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
