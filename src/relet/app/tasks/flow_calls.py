"""Detect a forgotten `await` before a method of an async flow, as in `if flow.wait_for("approved"):`."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from functools import wraps
from typing import Any, NoReturn, TypeVar, cast

from relet.errors import UsageError

Method = TypeVar("Method", bound=Callable[..., Coroutine[Any, Any, Any]])


def must_be_awaited(method: Method) -> Method:
    """Decorate an `AsyncFlow` method to catch a forgotten `await`, as in `if flow.wait_for("approved"):`.

    A coroutine object is always truthy. The decorated method returns one that raises an error in a condition instead.
    """

    @wraps(method)
    def call(flow: Any, /, *args: Any, **kwargs: Any) -> FlowCall:
        return FlowCall(method(flow, *args, **kwargs), flow._methods.halt_with_error)

    return cast("Method", call)


class FlowCall(Coroutine[Any, Any, Any]):
    """A coroutine wrapper that raises an error when it is used as a condition, to catch a forgotten `await`. It
    otherwise behaves like the wrapped coroutine.
    """

    __slots__ = ("_coroutine", "_halt_with_error")

    def __init__(self, coroutine: Coroutine[Any, Any, Any], halt_with_error: Callable[[Exception], NoReturn]) -> None:
        self._coroutine = coroutine
        self._halt_with_error = halt_with_error

    def __bool__(self) -> NoReturn:  # noqa: PLE0304  it always raises
        self._coroutine.close()
        call = f"flow.{self.__name__}(…)"
        self._halt_with_error(
            UsageError(f"{call} is used as a condition without await, so it has not run. Write: await {call}")
        )

    def __await__(self) -> Generator[Any, None, Any]:
        return self._coroutine.__await__()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._coroutine, name)

    def send(self, value: Any, /) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()
