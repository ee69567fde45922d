"""Find the thread in which asgiref runs the Django ORM calls of async code, and see what it is doing."""

from __future__ import annotations

import sys
from collections.abc import Collection, MutableMapping
from threading import current_thread
from typing import Any, cast

from relet.introspection.frames import package_of, stack_from
from relet.runtime.threads import Thread

ASGIREF_NAMES = (
    "asgiref.sync:AsyncToSync.executors",
    "asgiref.sync:AsyncToSync.loop_thread_executors",
    "asgiref.sync:SyncToAsync.context_to_thread_executor",
    "asgiref.sync:SyncToAsync.single_thread_executor",
    "asgiref.sync:SyncToAsync.thread_sensitive_context",
)
"""The names that this module uses. A caller must first check them with an `Integration`."""
_BLOCKING_FUNCTIONS = ("Condition.wait", "Thread.join", "Thread._wait_for_tstate_lock")
"""The functions in which a thread blocks while it waits for a future, an event, a queue or another thread."""
_NEVER_WAIT_FOR_US = ("relet", "psycopg_pool")


def is_called_by_sync_code() -> bool:
    """Return whether this async code runs under `async_to_sync`."""
    from asgiref.sync import AsyncToSync

    return getattr(cast("Any", AsyncToSync).executors, "current", None) is not None


def executors_by_context() -> MutableMapping[object, Any]:
    """Return asgiref's table of the executor that each `ThreadSensitiveContext` has started."""
    from asgiref.sync import SyncToAsync

    return cast("Any", SyncToAsync).context_to_thread_executor


def orm_threads(loop: object) -> tuple[Thread, ...] | None:
    """Return the threads of the pool that runs Django ORM calls for this event loop, or None if no pool does."""
    threads = getattr(_orm_executor(loop), "_threads", None)
    return None if threads is None else tuple(threads)


def orm_is_blocked(loop: object) -> bool:
    """Return whether the thread in which Django runs ORM calls for async code is blocked.

    The thread is blocked if it runs `loop` itself, or if application code in it waits for a future, an event or another
    thread. asgiref has no API to check this, so the function inspects the thread's stack.
    """
    executor = _orm_executor(loop)
    # Do not count a wait inside asgiref as blocking, because `async_to_sync` keeps running ORM calls while it waits.
    if caller := getattr(executor, "_work_thread", None):
        return _is_blocked(caller, (*_NEVER_WAIT_FOR_US, "asgiref"))
    return any(_is_blocked(thread, _NEVER_WAIT_FOR_US) for thread in tuple(getattr(executor, "_threads", ())))


def _orm_executor(loop: object) -> object:
    """Return the executor in which asgiref would run a Django ORM call for this event loop, or None if it has none yet."""
    from asgiref.sync import AsyncToSync, SyncToAsync

    sync_to_async_class = cast("Any", SyncToAsync)
    async_to_sync_class = cast("Any", AsyncToSync)
    request = sync_to_async_class.thread_sensitive_context.get(None)
    return getattr(async_to_sync_class.executors, "current", None) or (
        sync_to_async_class.context_to_thread_executor.get(request)
        if request
        else async_to_sync_class.loop_thread_executors.get(loop, sync_to_async_class.single_thread_executor)
    )


def _is_blocked(thread: Thread, harmless: Collection[str]) -> bool:
    if thread is current_thread():
        return True
    top = sys._current_frames().get(thread.ident or 0)
    if top is None or top.f_code.co_qualname not in _BLOCKING_FUNCTIONS:
        return False
    packages = map(package_of, stack_from(top))
    waiter = next((package for package in packages if package not in sys.stdlib_module_names), None)
    return waiter is not None and waiter not in harmless
