"""Relet's own connections to the application's database, on which no wait lasts for ever.

They use the application's driver and options, which usually have no timeout, and no way to interrupt a wait works for
all drivers. Each connection therefore has a thread of its own. A caller that gets no answer leaves that thread behind,
and the thread closes its connection when the driver gives up.
"""

from __future__ import annotations

import sys
from collections.abc import Generator, Mapping
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import ExitStack, contextmanager, suppress
from queue import SimpleQueue
from typing import Any, NamedTuple

from relet.runtime.clock import SECOND
from relet.runtime.threads import Thread
from relet.store.db.call_timer import steady
from relet.store.external_tx.application import ApplicationDatabase, Sql

Answer = tuple[list[Any], int]


class DatabaseSilent(Exception):
    """The application's database has not answered in time."""

    def __init__(self, timeout_us: int, waiting: _ConnectionThread) -> None:
        super().__init__(f"no answer within {timeout_us / SECOND:g} s from the application's database")
        self._raised_at = steady()
        self._waiting = waiting

    def is_current(self, max_age_us: int) -> bool:
        """Return whether this error is recent, and its connection is still waiting."""
        return steady() - self._raised_at < max_age_us and self._waiting.is_alive()


class BackgroundConnector:
    """Opens one connection after another, each of which waits `timeout_us` for an answer. Not thread-safe."""

    def __init__(self, database: ApplicationDatabase, timeout_us: int) -> None:
        self._database = database
        self._timeout_us = timeout_us
        self._opening: list[_ConnectionThread] = []
        self._unanswered = 0

    @contextmanager
    def connect(self) -> Generator[Sql]:
        """Like `ApplicationDatabase.connect`, but this call and each statement may raise DatabaseSilent.

        The timeout of statements doubles with each one that goes unanswered, until `reset_timeout` is called. A
        statement may only be waiting for a lock, and a steady stream of new connections would then fill the server.
        """
        thread = self._open()

        def execute(statement: str, params: Mapping[str, object]) -> Answer:
            if thread.is_abandoned:
                raise DatabaseSilent(self._timeout_us, thread)
            answer = thread.submit(statement, params)
            waited_us = self._timeout_us << self._unanswered
            if wait([answer], waited_us / SECOND).done:
                return answer.result()
            thread.abandon()
            self._unanswered += 1
            raise DatabaseSilent(waited_us, thread)

        try:
            yield Sql(thread.vendor.result(), execute)
        finally:
            thread.close(self._timeout_us)

    def reset_timeout(self) -> None:
        """Record that the caller's statements are answered again."""
        self._unanswered = 0

    def close(self) -> None:
        """Give up the connections that are still being opened."""
        while self._opening:
            self._opening.pop().abandon()

    def _open(self) -> _ConnectionThread:
        """Start to connect, and return the first connection that opens.

        Earlier attempts stay in the race, because a driver that tries several hosts may need minutes to succeed.
        """
        self._opening = [each for each in self._opening if not (each.vendor.done() and each.vendor.exception())]
        self._opening.append(_ConnectionThread(self._database))
        wait([each.vendor for each in self._opening], self._timeout_us / SECOND, FIRST_COMPLETED)
        first = next((each for each in self._opening if each.vendor.done()), None)
        if first is None:
            raise DatabaseSilent(self._timeout_us, self._opening[-1])
        first.vendor.result()
        self._opening.remove(first)
        self.close()
        return first


class _Request(NamedTuple):
    statement: str
    params: Mapping[str, object]
    answer: Future[Answer]


class _ConnectionThread:
    """A thread that opens one connection, and runs statements on it."""

    def __init__(self, database: ApplicationDatabase) -> None:
        self.vendor: Future[str] = Future()
        """The kind of the database once the connection is open, or the error of connecting."""
        self.is_abandoned = False
        self._requests: SimpleQueue[_Request | None] = SimpleQueue()
        self._thread = Thread(target=self._serve, args=(database,), name="relet-database", daemon=True)
        self._thread.start()

    def submit(self, statement: str, params: Mapping[str, object]) -> Future[Answer]:
        request = _Request(statement, params, Future())
        self._requests.put(request)
        return request.answer

    def is_alive(self) -> bool:
        return self._thread.is_alive()

    def abandon(self) -> None:
        """Let the thread close the connection when it can, without waiting for that."""
        self.is_abandoned = True
        self._requests.put(None)

    def close(self, timeout_us: int) -> None:
        if not self.is_abandoned:
            self.abandon()
            self._thread.join(timeout_us / SECOND)

    def _serve(self, database: ApplicationDatabase) -> None:
        try:
            with _untraced(), database.connect() as sql:
                self.vendor.set_result(sql.vendor)
                while (request := self._requests.get()) is not None:
                    try:
                        request.answer.set_result(sql.execute(request.statement, request.params))
                    except Exception as error:  # noqa: BLE001  the caller raises it
                        request.answer.set_exception(error)
        except Exception as error:  # noqa: BLE001  the caller raises an error of connecting, and one of closing is harmless
            if not self.vendor.done():
                self.vendor.set_exception(error)


def _untraced() -> ExitStack:
    """Continue a trace that is not sampled, because Sentry and OpenTelemetry may have instrumented the driver itself."""
    scopes = ExitStack()
    with suppress(Exception):  # The library is not loaded, or has changed.
        sentry: Any = sys.modules["sentry_sdk"]
        scopes.enter_context(sentry.isolation_scope())
        sentry.get_current_scope().span = None
        sentry.continue_trace({"sentry-trace": f"{1:032x}-{1:016x}-0"})
    with suppress(Exception):
        trace: Any = sys.modules["opentelemetry.trace"]
        scopes.enter_context(trace.use_span(trace.NonRecordingSpan(trace.SpanContext(1, 1, is_remote=True))))
    return scopes
