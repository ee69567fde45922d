"""Handle a task function that returns an awaitable or a generator instead of its final result.

For example, an `async def` function under a synchronous decorator looks like an ordinary function, so the worker calls
it in a thread. The call returns a coroutine, which is then awaited on the worker's event loop for async tasks.

If the result is a generator, the wrappers and `await_result` raise Reject, which fails the job without a retry.
"""

from __future__ import annotations

import functools
import inspect
import sys
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import ContextVar, copy_context
from typing import TYPE_CHECKING, Any, cast

from relet.codec import HintError, hints_of
from relet.job.outcome import Reject
from relet.runtime.threads import ThreadPoolExecutor

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

Awaiter = Callable[[Coroutine[Any, Any, Any]], Any]

PLAIN_RESULT_TYPES = frozenset((type(None), str, int, float, bool, dict, list))
"""The most common result types. They cannot be awaitables or generators, so they need no further check."""

_AWAITER: ContextVar[Awaiter] = ContextVar("relet_wait")


def is_async(fn: Callable[..., Any]) -> bool:
    """Return whether the function `fn` must be called on an event loop.

    That is true if the function or its `__call__` method is `async def`. It is also true if the function is annotated
    to return an asyncio future, because a future can only be created on a loop.
    """
    while isinstance(fn, functools.partial):
        fn = cast("functools.partial[Any]", fn).func
    if inspect.iscoroutinefunction(fn) or inspect.iscoroutinefunction(getattr(type(fn), "__call__", None)):  # noqa: B004  this checks whether __call__ is async, not whether it exists
        return True
    try:
        _, hint = hints_of(fn)
    except HintError:
        return False
    kind = getattr(hint, "__origin__", hint)
    # If asyncio is not imported, the return hint cannot be an asyncio future.
    if not inspect.isclass(kind) or "asyncio" not in sys.modules:
        return False
    from asyncio import Future

    return issubclass(kind, Future)


def with_awaited_result(fn: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a synchronous task function, so that an awaitable that it returns is awaited."""

    @functools.wraps(fn)
    def call(*args: Any, **kwargs: Any) -> Any:
        value = fn(*args, **kwargs)
        return value if type(value) in PLAIN_RESULT_TYPES else _await_result_blocking(value)

    return call


def with_awaited_result_async(fn: Callable[..., Awaitable[Any]]) -> Callable[..., Coroutine[Any, Any, Any]]:
    """Wrap an async task function. If its result is another awaitable, the wrapper awaits that too."""

    async def call(*args: Any, **kwargs: Any) -> Any:
        value = await fn(*args, **kwargs)
        return value if type(value) in PLAIN_RESULT_TYPES else await await_result(value)

    return call


async def await_result(value: Any) -> Any:
    """Await `value` repeatedly until the result is not awaitable, and return that result."""
    while inspect.isawaitable(value):
        value = await value
    return _reject_generator(value)


def set_result_awaiter(wait: Awaiter) -> None:
    """Set the function that waits for the result when a synchronous task returns an awaitable, such as a coroutine.

    The setting applies only to the current `contextvars` context.
    """
    _AWAITER.set(wait)


def run_on_new_loop(body: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine on a new event loop, and return its result.

    If this thread already runs a loop, a new thread is used.
    """
    import asyncio

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return asyncio.run(body)
    context = copy_context()
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(context.run, asyncio.run, body).result()


def _await_result_blocking(value: Any) -> Any:
    if not inspect.isawaitable(value):
        return _reject_generator(value)
    from asyncio import isfuture

    loop: AbstractEventLoop | None = value.get_loop() if isfuture(value) else None
    # The future belongs to a loop that is not running, so run that loop here.
    if loop is not None and not loop.is_running():
        return loop.run_until_complete(await_result(value))
    return _AWAITER.get(run_on_new_loop)(await_result(value))


def _reject_generator(value: Any) -> Any:
    if inspect.isgenerator(value) or inspect.isasyncgen(value):
        raise Reject(
            f"the task's function returned {value.__name__!r}, a generator, so none of that generator's code has run. "
            "Relet does not iterate over a task's result. Return a value, or a list of what it yields."
        )
    return value
