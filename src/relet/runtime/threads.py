"""Threads that start without context variables on every build of Python.

On free-threaded Python, a new thread normally copies the variables of the code that starts it. A background thread
would then keep using the transaction, the job or the deadline of whichever call needed that thread first.
"""

import sys
import threading
from collections.abc import Callable
from concurrent import futures
from contextvars import Context
from typing import Any, ParamSpec, TypeVar

__all__ = ["Thread", "ThreadPoolExecutor"]

P = ParamSpec("P")
T = TypeVar("T")

if sys.version_info >= (3, 14):

    class Thread(threading.Thread):  # noqa: TID251  this is the replacement
        """Starts with an empty context. To pass the caller's context on, use `target=copy_context().run`."""

        def __init__(self, **options: Any) -> None:
            super().__init__(context=Context(), **options)

    class ThreadPoolExecutor(futures.ThreadPoolExecutor):  # noqa: TID251  this is the replacement
        """Keeps the context of the call that makes the pool grow from reaching later calls in that thread."""

        def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> futures.Future[T]:
            return Context().run(super().submit, fn, *args, **kwargs)

else:
    Thread = threading.Thread  # noqa: TID251  before 3.14 it never copies the context
    ThreadPoolExecutor = futures.ThreadPoolExecutor  # noqa: TID251  nor do its threads
