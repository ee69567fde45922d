"""Wait for many results in Relet's backend, with a load on the store that does not grow with their number."""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any

from relet.introspection.celery import ZERO_MEANS_NO_TIMEOUT, exceptions, known_outcome, set_outcome, states
from relet.runtime.clock import FAR_FUTURE, MS, SECOND, Clock, pause

POLL_US = 50 * MS
SHORTEST_PAUSE_US = MS
FRONT = 200
"""Tasks start in order, so each poll reads this many of the first unfinished ones."""
SWEEP = 1000
"""Each poll also reads this many of the others, in turn."""

Meta = dict[str, Any]
"""A task's state, as Celery's backends return it."""


class Deadline:
    """Paces the polls of one wait. Unlike Celery's own loop, it also counts the time that the polls take."""

    def __init__(self, clock: Clock, timeout: float | None, interval: float | None) -> None:
        self._clock = clock
        self._began_at = clock.steady()
        has_limit = timeout is not None and (timeout != 0 or not ZERO_MEANS_NO_TIMEOUT)
        self.at = self._began_at + round((timeout or 0) * SECOND) if has_limit else FAR_FUTURE
        self._longest_pause_us = min(POLL_US, round(interval * SECOND)) if interval else POLL_US

    def check(self) -> None:
        """Raise Celery's TimeoutError if the time is over."""
        if self._clock.steady() >= self.at:
            raise exceptions.TimeoutError("The operation timed out.")

    def pause(self) -> None:
        """Sleep until the next poll, at first for a quarter of the time waited. Raises Celery's TimeoutError."""
        self.check()
        now = self._clock.steady()
        wanted_us = max(SHORTEST_PAUSE_US, (now - self._began_at) // 4)
        pause(max(0, min(wanted_us, self._longest_pause_us, self.at - now)))

    @property
    def left_seconds(self) -> float | None:
        """The timeout for a further wait."""
        return None if self.at == FAR_FUTURE else max(1, self.at - self._clock.steady()) / SECOND


class ResultPoller:
    """Finds the ends of many tasks, in whatever order they come, with one statement for each poll."""

    def __init__(self, backend: Any, results: Iterable[Any], on_message: Callable[[Meta], object] | None) -> None:
        self._backend = backend
        self._on_message = on_message
        self._unfinished: OrderedDict[str, dict[int, Any]] = OrderedDict()
        """The results that wait for each key, by their `id()`: its own, and those of later steps in its chain."""
        for result in results:
            for step in _chain_of(result, backend):
                self._unfinished.setdefault(backend.key_of(step.id), {})[id(result)] = result
        self._sweep = deque(islice(self._unfinished, FRONT, None))
        self._unread = len(self._sweep)
        self._reported: dict[str, int] = {}
        """The hash of the last stored state that was decoded, for each task that has one and has not ended."""

    def poll_until_done(
        self, deadline: Deadline, on_interval: Callable[[], object] | None
    ) -> Iterator[tuple[Any, Meta]]:
        """Yield each result with its final state. Raises Celery's TimeoutError, but not before it has read every task."""
        while self._unfinished:
            before = len(self._unfinished)
            yield from self._poll()
            is_behind = self._unread > 0 or before - len(self._unfinished) >= FRONT
            if self._unfinished and not is_behind:
                if on_interval:
                    on_interval()
                deadline.pause()

    def _poll(self) -> Iterator[tuple[Any, Meta]]:
        swept = [self._sweep.popleft() for _ in range(min(SWEEP, len(self._sweep)))]
        self._unread -= len(swept)
        keys = [*dict.fromkeys([*islice(self._unfinished, FRONT), *filter(self._unfinished.__contains__, swept)])]
        stored = self._backend.read_stored(keys)
        for key in filter(stored.__contains__, keys):
            if key in self._unfinished and self._reported.get(key) != hash(stored[key]):
                yield from self._on_change(key, stored[key])
        self._sweep.extend(filter(self._unfinished.__contains__, swept))

    def _on_change(self, key: str, stored: bytes) -> Iterator[tuple[Any, Meta]]:
        meta = self._backend.decode_result(stored)
        waiting = [*self._unfinished[key].values()]
        own = [each for each in waiting if self._backend.key_of(each.id) == key]
        if own and self._on_message:
            self._on_message(meta)
        if meta["status"] not in states.READY_STATES:
            self._reported[key] = hash(stored)
            return
        del self._unfinished[key]
        self._reported.pop(key, None)
        for result in own:
            set_outcome(result, dict(meta))
        # Celery passes a failure on to the later steps of a chain, but not a revoke.
        for result in waiting if meta["status"] == states.REVOKED else own:
            self._stop_waiting_for(result)
            yield result, known_outcome(result) or meta

    def _stop_waiting_for(self, result: Any) -> None:
        for step in _chain_of(result, self._backend):
            key = self._backend.key_of(step.id)
            if (waiting := self._unfinished.get(key)) is not None:
                waiting.pop(id(result), None)
                if not waiting:
                    del self._unfinished[key]


def read_outcomes(backend: Any, results: Sequence[Any]) -> None:
    """Give each of these results its final state, if it has one."""
    for start in range(0, len(results), SWEEP):
        keyed = [(backend.key_of(each.id), each) for each in results[start : start + SWEEP]]
        stored = backend.read_stored([key for key, _ in keyed])
        for key, result in keyed:
            if key in stored:
                set_outcome(result, backend.decode_result(stored[key]))


def _chain_of(result: Any, backend: Any) -> Iterator[Any]:
    """Yield a result, and the single tasks that come before it in its chain."""
    while backend.stores(result):
        yield result
        result = result.parent
