"""Circuit breakers in the Python API. Put one around calls to a service, or inspect and control one by name.

with app.breaker("stripe"):                       # in a task or anywhere else
    stripe.charge(…)

app.breakers["stripe"].status()                   # and "task:shop.charge", "queue:billing"
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from concurrent.futures import TimeoutError as FutureTimeout
from contextlib import suppress
from contextvars import ContextVar
from datetime import datetime
from functools import partial
from threading import Condition
from types import TracebackType
from typing import Any, Self

from relet.app.handles import HandleApp
from relet.app.option_mistakes import check_reason
from relet.app.tasks.task import Task
from relet.errors import StoreError, UsageError
from relet.formats.duration import Duration
from relet.formats.textsafe import describe
from relet.job.error_matching import verdict_in
from relet.job.outcome import BreakerOpen, RetryLater
from relet.operations import breakers
from relet.operations.operation import Operation
from relet.operations.python import run_operation
from relet.records.breakers import BreakerStatus
from relet.rules.limits.breaker import (
    QUEUE,
    TASK,
    Breaker,
    BreakerFacts,
    BreakerState,
    record_outcomes,
    task_breaker,
    wait_us,
)
from relet.runtime.clock import FAR_PAST, MS, SECOND, jitter
from relet.runtime.forksafe import ProcessLock
from relet.runtime.threads import Thread
from relet.store.open import open_store
from relet.store.port import values
from relet.store.port.rows import BreakerRow
from relet.store.port.store import Store, close_quietly

ACTIVE_CALL_TOKENS: ContextVar[tuple[bytes | None, ...]] = ContextVar("relet_passes", default=())
"""A stack with one entry for each `with breaker:` block that the current code is inside, innermost last.

The entry is None for an ordinary call. For the trial call of a half-open circuit breaker, it is the trial's token.
"""


class Circuit:
    """One circuit breaker, as `app.breakers["name"]` returns it."""

    def __init__(self, app: HandleApp, name: str, calls: Callable[[str], BreakerCalls]) -> None:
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
        if until is None:
            check_reason("open", reason)
        self._run_operation(breakers.trip, by, reason=reason, until=until)
        self._calls.refresh()

    def close(self, *, by: str = "") -> None:
        """Close the circuit breaker, so that jobs or calls are allowed again, and reset its failure count.

        Raises NotFound if the breaker does not exist.
        """
        self._run_operation(breakers.close, by)
        self._calls.refresh()

    def reset(self, *, by: str = "") -> None:
        """Close the breaker, and forget how often and why it has opened. Raises NotFound if it does not exist."""
        self._run_operation(breakers.reset, by)
        self._calls.refresh()

    def _run_operation(self, operation: Operation[BreakerStatus], by: str = "", **given: Any) -> BreakerStatus:
        """Save this process's buffered outcomes, apply a command such as "open", and return the breaker's status."""
        self._calls.flush()
        return run_operation(self._app, operation, by, name=self.name, **given)

    def __repr__(self) -> str:
        return f"<Circuit {self.name}>"


class Breakers:
    """Use `app.breakers` to list the circuit breakers, or to get one by name: `app.breakers["name"]`."""

    def __init__(self, app: HandleApp) -> None:
        self._app = app
        self._calls: dict[tuple[str, str], BreakerCalls] = {}
        self._writers: dict[str, BackgroundWriter] = {}

    def __getitem__(self, name: str | Task[..., Any]) -> Circuit:
        """Return the handle of a breaker, without reading the store.

        The name is "stripe", "queue:billing", or "task:shop.charge" (or the task itself).
        """
        return Circuit(self._app, task_breaker(name.name) if isinstance(name, Task) else name, self._get_breaker_calls)

    def _get_breaker_calls(self, name: str) -> BreakerCalls:
        """Return the breaker's state in this process. There is one object per breaker and store URL."""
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
        """Wait until the outcomes of this process's `with app.breaker(…)` blocks are in the database.

        Relet saves them in the background, usually within milliseconds.
        """
        for calls in self._calls.copy().values():
            calls.flush()

    def __iter__(self) -> Iterator[Circuit]:
        return (self[status.name] for status in self.list())


# ── Calls inside `with app.breaker(…)` ──


REFRESH_US = SECOND
"""How long a circuit breaker's state is cached before it is read from the store again."""

MAX_UNREPORTED = 1_000
"""The most entries in a breaker's buffer of call successes and failures, which grows while the store is down."""

WRITER_TIMEOUT_S = 2.0
"""How many seconds a caller waits for the `BackgroundWriter`."""

LINGER_S = 0.2
"""The seconds for which the background thread waits for more work before it exits."""


class BackgroundWriter:
    """A background thread with its own store connection. It starts on demand and exits when it has no more work."""

    def __init__(self, open_store: Callable[[], Store]) -> None:
        self._open_store = open_store
        self._work: deque[tuple[Future[Any], Callable[[Store], Any]]] = deque()
        self._changed = Condition()
        self._pid = 0
        """The id of the process that started the background thread, or 0 while the thread is not running."""

    @property
    def busy(self) -> bool:
        """Whether the background thread is running in this process, and so may still have database calls to make."""
        return self._pid == os.getpid()

    def submit(self, action: Callable[[Store], Any]) -> Future[Any]:
        """Queue `action` to be called with the store in the background thread, after all earlier actions."""
        future: Future[Any] = Future()
        with self._changed:
            self._work.append((future, action))
            self._changed.notify()
            if self._pid != os.getpid():
                self._pid = os.getpid()
                Thread(target=self._serve, name="relet-breakers").start()
        return future

    def _serve(self) -> None:
        store: Store | None = None
        while (item := self._next_action()) is not None:
            future, action = item
            try:
                store = store or self._open_store()
                future.set_result(action(store))
            except BaseException as error:  # noqa: BLE001  the error is passed to the caller through the future
                future.set_exception(error)
        close_quietly(store)

    def _next_action(self) -> tuple[Future[Any], Callable[[Store], Any]] | None:
        with self._changed:
            if not self._work:
                self._changed.wait(LINGER_S)
            if self._work:
                return self._work.popleft()
            self._pid = 0
            return None


class BreakerCalls:
    """Keeps one circuit breaker's state in this process, and buffers call successes and failures until they are saved.

    While the database is unreachable, the breaker uses its last known state. The successes and failures of this
    process's calls still update that state.

    The calling code may be inside a database transaction, which on SQLite blocks all other writers. Waiting for a write
    could then hang, so a background thread saves the successes and failures. That thread runs only while it has work.

    The caller waits for a write in only one case, and only briefly: to get permission for a trial call (a probe) that
    tests whether the service has recovered.
    """

    def __init__(self, app: HandleApp, name: str, writer: BackgroundWriter) -> None:
        self._app = app
        self._name = name
        self._writer = writer
        self._lock = ProcessLock()
        self._row: BreakerRow | None = None
        self._status = BreakerFacts()
        self._clock_offset: int | None = None
        """The offset from the local monotonic clock to the store's time. None until the store has been read."""
        self._refreshed_at = FAR_PAST
        self._unreported: list[int] = []
        self._in_flight: list[values.BreakerReport] = []
        """The call successes and failures that the background thread is currently writing to the store."""
        self._error = ""

    # ── before and after a call ───────────────────────────────────────────────────────────────────────────────────
    @property
    def can_enter_without_store(self) -> bool:
        """Whether a call may pass without a database query, because the breaker was recently seen closed."""
        return self._is_cache_fresh() and self._status.opened_at is None

    def enter(self) -> bytes | None:
        """Let a call pass, or raise BreakerOpen. Return a token if the call is a probe, and otherwise None."""
        if not self._is_cache_fresh():
            self.refresh()
        with self._lock.here():
            state = self._status.state(self._now())
        if state is BreakerState.CLOSED:
            return None
        token = self._request_probe() if state is BreakerState.HALF_OPEN else None
        if token is None and self._status.opened_at is not None:
            raise self._open_error()
        return token

    def record_outcome(self, token: bytes | None, error: BaseException | None) -> None:
        """Record how a call has ended. `token` comes from `enter`, and `error` is None after a success."""
        passed = error is None
        if error is not None and not self._is_failure(error):
            if token is not None:
                self._writer.submit(lambda store: store.return_probe(self._name, token))
            return
        with self._lock.here():
            self._error = self._error if error is None else describe(error)
            if token is not None:
                verdict = values.ProbeOutcome(token, 0, passed)
                self._send((), (verdict,))
                return
            outcome = 1 if passed else -1
            self._status = record_outcomes(self._rule.rule, self._status, (outcome,), self._now(), self._error)
            self._add_unreported(outcome)
            if not passed:
                self._send_unreported()

    def _add_unreported(self, outcome: int) -> None:
        """Buffer the outcome of a call through the circuit breaker, until it can be written to the store.

        `outcome` is 1 for a success and -1 for a failure. Repeats share one entry, so three failures in a row become
        -3. Only the most recent entries are kept.
        """
        if self._unreported and self._unreported[-1] * outcome > 0:
            self._unreported[-1] += outcome
        else:
            self._unreported = [*self._unreported[-MAX_UNREPORTED:], outcome]

    def _is_failure(self, error: BaseException) -> bool:
        """Return whether the error counts as a failure of the service that the circuit breaker protects.

        A task raises some exceptions, such as `Snooze`, only to control its job. Those never count, except for
        `RetryLater`. For `RetryLater` and for ordinary errors, the breaker's configuration decides.
        """
        verdict = verdict_in(error)
        return (
            self._rule.counts(error)
            if verdict is None
            else isinstance(verdict, RetryLater) and self._rule.counts(verdict)
        )

    @property
    def _rule(self) -> Breaker:
        return self._app._declared_breakers.get(self._name) or Breaker()

    # ── the store ─────────────────────────────────────────────────────────────────────────────────────────────────
    def refresh(self) -> None:
        """Read the breaker's state from the store. If the store is unavailable, keep the cached state."""
        if self._row is not None:
            # Mark the cache as fresh now, so that other threads keep using it while this thread reads the database.
            self._refreshed_at = self._app.clock.steady()
        with suppress(StoreError):
            with self._app._shared_store.use("read") as store:
                row = store.insights.breaker(self._name)
                now = store.now()
            self._update_cache(row, now)
        with self._lock.here():
            self._refreshed_at = self._app.clock.steady()
            if self._row is None or self._unreported:
                self._send_unreported()

    def flush(self) -> None:
        """Wait until the buffered outcomes have been written to the store, or until that fails or times out."""
        with suppress(StoreError, FutureTimeout):
            # Wait twice, because outcomes that arrive during the current write are only saved by the next write.
            for _ in range(2):
                if self._writer.busy:
                    self._writer.submit(_do_nothing).result(WRITER_TIMEOUT_S)

    def _request_probe(self) -> bytes | None:
        """Ask the store for permission to make a probe. Return its token, or None if no probe is allowed now."""
        token = self._app.ids.session()
        for_us = self._rule.rule.cool_us
        request = self._writer.submit(lambda store: (*store.request_probe(self._name, token, for_us), store.now()))
        try:
            granted, row, now = request.result(WRITER_TIMEOUT_S)
        except (StoreError, FutureTimeout):
            return None
        self._update_cache(row, now)
        return token if granted else None

    def _send_unreported(self) -> None:
        """Send the buffered outcomes, unless an earlier write is in progress. The caller must hold `_lock`."""
        if not self._in_flight:
            self._send(tuple(self._unreported))

    def _send(self, outcomes: tuple[int, ...], verdicts: tuple[values.ProbeOutcome, ...] = ()) -> None:
        """Hand outcomes to the background thread, which saves them. The caller must hold this object's lock."""
        report = values.BreakerReport(self._name, outcomes, verdicts, self._error)
        self._unreported = self._unreported if verdicts else []
        self._in_flight.append(report)
        self._writer.submit(lambda store: self._write_report(store, report))

    def _write_report(self, store: Store, report: values.BreakerReport) -> None:
        try:
            store.declare_breakers({self._name: self._rule.rule}, "code")
            rows = store.report_outcomes([report])
            now = store.now()
        except StoreError:
            with self._lock.here():
                self._in_flight.remove(report)
                self._unreported = [*report.outcomes, *self._unreported]
            raise
        with self._lock.here():
            self._in_flight.remove(report)
        self._update_cache(rows[0] if rows else None, now)
        with self._lock.here():
            if any(count < 0 for count in self._unreported):
                self._send_unreported()

    def _update_cache(self, row: BreakerRow | None, now: int) -> None:
        """Replace the cached state with `row`, and apply this process's unsaved outcomes on top."""
        with self._lock.here():
            self._clock_offset = now - self._app.clock.steady()
            if row is None or (self._row is not None and self._row.revision > row.revision):
                return
            self._row = row
            outcomes = [count for report in self._in_flight for count in report.outcomes] + self._unreported
            self._status = record_outcomes(row.rule, row.status, outcomes, now, self._error)

    def _is_cache_fresh(self) -> bool:
        return self._app.clock.steady() - self._refreshed_at < REFRESH_US

    def _now(self) -> int:
        """Return an estimate of the store's current time."""
        clock = self._app.clock
        return clock.now() if self._clock_offset is None else clock.steady() + self._clock_offset

    def _open_error(self) -> BreakerOpen:
        """Build a BreakerOpen with jitter in its delay, so that jobs refused together do not all retry together."""
        status = self._status
        now = self._now()
        wait = wait_us(self._rule.rule, status, now)
        wait += jitter().randint(0, max(100 * MS, wait // 10))
        because = ": ".join(filter(None, (status.because, status.error)))
        return BreakerOpen(self._name, now + wait, wait, because)


def _do_nothing(_: Store) -> None:
    """Do nothing. `BreakerCalls.flush` queues this no-op and waits for it, to know that all earlier writes are done."""
