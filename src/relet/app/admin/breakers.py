"""Circuit breakers in the Python API. Put one around calls to a service, or inspect and control one by name.

with app.breaker("stripe"):                       # in a task or anywhere else
    stripe.charge(…)

app.breakers["stripe"].status()                   # and "task:shop.charge", "queue:billing"
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import datetime
from functools import partial
from types import TracebackType
from typing import Any, Self

from relet.app.admin.base import AdminApp
from relet.app.admin.breaker_calls import ACTIVE_CALL_TOKENS, BackgroundWriter, BreakerCalls
from relet.app.tasks.task import Task
from relet.errors import UsageError
from relet.formats.duration import Duration
from relet.operations import breakers
from relet.operations.operation import Operation
from relet.operations.python import run_operation
from relet.records.breakers import BreakerStatus
from relet.rules.limits.breaker import QUEUE, TASK, task_breaker
from relet.store.open import open_store


class Circuit:
    """One circuit breaker, as `app.breakers["name"]` returns it."""

    def __init__(self, app: AdminApp, name: str, calls: Callable[[str], BreakerCalls]) -> None:
        self._app = app
        self.name = name
        self._calls_of = calls

    # ── around a call ─────────────────────────────────────────────────────────────────────────────────────────────
    def __enter__(self) -> Self:
        self._check_is_call_breaker()
        return self._push_token(self._calls.enter())

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        passes = ACTIVE_CALL_TOKENS.get()
        ACTIVE_CALL_TOKENS.set(passes[:-1])
        self._calls.record_outcome(passes[-1] if passes else None, error)

    async def __aenter__(self) -> Self:
        self._check_is_call_breaker()
        token = (
            self._calls.enter()
            if self._calls.can_enter_without_store
            else await self._app._threads.run(self._calls.enter, "read")
        )
        return self._push_token(token)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        self.__exit__(kind, error, at)

    def _push_token(self, token: bytes | None) -> Self:
        ACTIVE_CALL_TOKENS.set((*ACTIVE_CALL_TOKENS.get(), token))
        return self

    @property
    def _calls(self) -> BreakerCalls:
        return self._calls_of(self.name)

    def _check_is_call_breaker(self) -> None:
        if self.name.startswith((TASK, QUEUE)):
            raise UsageError(
                f"Breaker {self.name!r} belongs to a task or a queue, so it cannot be used in a `with` block. To "
                "protect a call in your own code, use app.breaker(…) with another name."
            )

    # ── administration ────────────────────────────────────────────────────────────────────────────────────────────
    def status(self) -> BreakerStatus:
        """Return the circuit breaker's configuration and current state. Raises NotFound if the breaker does not exist."""
        return self._run_operation(breakers.show)

    def open(self, reason: str = "", *, until: datetime | Duration | None = None, by: str = "") -> None:
        """Open the circuit breaker by hand, so that it blocks new jobs or calls.

        By default, the breaker stays open until you call `close`. If you pass `until`, the breaker starts to allow
        trial runs at that time, to test whether the service has recovered. `until` can be a datetime, a duration from
        now, or the date from a Retry-After header.

        All workers see the open breaker within about a second, and running jobs continue. Raises NotFound if the
        breaker does not exist.
        """
        self._run_operation(breakers.trip, by, reason=reason, until=until)
        self._calls.refresh()

    def close(self, *, by: str = "") -> None:
        """Close the circuit breaker, so that jobs or calls are allowed again, and reset its failure count.

        Raises NotFound if the breaker does not exist.
        """
        self._run_operation(breakers.close, by)
        self._calls.refresh()

    def reset(self, *, by: str = "") -> None:
        """Close the breaker, and also forget how often and why it has opened. Raises NotFound if the breaker does not
        exist.
        """
        self._run_operation(breakers.reset, by)
        self._calls.refresh()

    def _run_operation(self, operation: Operation[BreakerStatus], by: str = "", **given: Any) -> BreakerStatus:
        """Apply a command such as "open" or "close" to this circuit breaker, and return its status.

        This process counts successful and failed calls in memory. Those counts are saved before the command runs.
        """
        self._calls.flush()
        return run_operation(self._app, operation, by, name=self.name, **given)

    def __repr__(self) -> str:
        return f"<Circuit {self.name}>"


class Breakers:
    """Use `app.breakers` to list the circuit breakers, or to get one by name: `app.breakers["name"]`."""

    def __init__(self, app: AdminApp) -> None:
        self._app = app
        self._calls: dict[tuple[str, str], BreakerCalls] = {}
        self._writers: dict[str, BackgroundWriter] = {}

    def __getitem__(self, name: str | Task[..., Any]) -> Circuit:
        """Return the handle of a breaker, without reading the store.

        The name is "stripe", "queue:billing", or "task:shop.charge" (or the task itself).
        """
        return Circuit(self._app, task_breaker(name.name) if isinstance(name, Task) else name, self._get_breaker_calls)

    def _get_breaker_calls(self, name: str) -> BreakerCalls:
        """Return the object that caches a circuit breaker's state in this process.

        There is one per breaker and store URL.
        """
        url = self._app.settings.url
        return self._calls.get((url, name)) or self._calls.setdefault(
            (url, name), BreakerCalls(self._app, name, self._get_writer(url))
        )

    def _get_writer(self, url: str) -> BackgroundWriter:
        writer = self._writers.get(url)
        return writer or self._writers.setdefault(
            url, BackgroundWriter(partial(open_store, url, self._app.clock, keys=self._app.settings.keys))
        )

    def list(self) -> list[BreakerStatus]:
        """List all breakers in the store, by name."""
        return run_operation(self._app, breakers.ls).breakers

    def flush(self) -> None:
        """Wait until the successes and failures that this process has recorded for circuit breakers are in the
        database.

        Relet saves the outcome of each `with app.breaker(…)` block in the background, usually within milliseconds. Call
        `flush` if you need the outcomes to be in the database before you continue.
        """
        for calls in self._calls.copy().values():
            calls.flush()

    def __iter__(self) -> Iterator[Circuit]:
        return (self[status.name] for status in self.list())
