"""Tasks whose functions return an awaitable or a generator instead of a result. Child processes import this module."""

import asyncio
import functools
from collections.abc import Callable
from typing import Any

from relet import Retry, current
from tests.work.tasks import app, write

ONCE = Retry(1)


def timed(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a function in a synchronous wrapper, as a decorator without async support does."""

    @functools.wraps(function)
    def inner(*args: Any, **kwargs: Any) -> Any:
        return function(*args, **kwargs)

    return inner


async def double(path: str, n: int) -> int:
    await asyncio.sleep(0)
    write(path, f"doubled {n} in {current().task}")
    return 2 * n


class Doubler:
    async def __call__(self, path: str, n: int) -> int:
        return await double(path, n)


def unhinted(path: str, n: int):  # pyright: ignore  no hint of its result: the test
    return double(path, n)


async def twice_wrapped(path: str, n: int) -> Any:
    return double(path, n)


def as_future(path: str, n: int) -> "asyncio.Future[int]":
    return asyncio.ensure_future(double(path, n))


FORMS: dict[str, Callable[..., Any]] = {
    "wrapped": timed(double),
    "partial": functools.partial(timed(double)),
    "object": Doubler(),
    "unhinted": unhinted,
    "coroutine of a coroutine": twice_wrapped,
    "future": as_future,
}
DOUBLES = {name: app.task(name=f"returned.{name}", retry=ONCE)(form) for name, form in FORMS.items()}


@app.task(executor="process", retry=ONCE)
@timed
async def double_apart(path: str, n: int) -> int:
    return await double(path, n)


@app.task(retry=Retry(3, backoff="fixed", first=0.01))
@timed
def yields(path: str) -> Any:
    write(path, "began")
    yield 1


@app.task(executor="process")
@timed
async def yields_apart(path: str) -> Any:
    write(path, "began")
    yield 1


@app.task(timeout="1h", retry=ONCE)
@timed
async def sleeps(path: str) -> None:
    try:
        write(path, "sleeps")
        await asyncio.sleep(60)
    finally:
        await asyncio.sleep(0)
        write(path, "cleaned up")
