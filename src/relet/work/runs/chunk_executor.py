"""The executor for the jobs of chunk tasks. It holds them until their chunk starts, and then makes the chunk's calls.

Each item is an ordinary run in `Runner.runs` from its claim on, so it is cancelled, fenced and timed like any other.
The calls themselves run on the event loop or in the thread pool.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Sequence
from functools import partial
from threading import Lock
from typing import Protocol, cast

from msgspec.structs import replace

from relet.job.job import ClaimKey, Counters
from relet.job.outcome import Ended, Outcome
from relet.runtime.clock import Clock
from relet.runtime.events import Emitter
from relet.work.registry import RegisteredTask
from relet.work.runs.chunk_call import ChunkCall, ChunkItem
from relet.work.runs.chunk_warning import SeparationWarning
from relet.work.runs.run import Executor, Run, RunTimer


class ItemRunner(Protocol):
    """The parts of `Runner` that chunks use."""

    timers: dict[ClaimKey, RunTimer]

    def executor_for(self, known: RegisteredTask, counters: Counters) -> Executor: ...
    def prepare(self, run: Run) -> Outcome | None: ...
    def end(self, run: Run, outcome: Outcome) -> bool: ...


class ChunkExecutor:
    """Holds the items whose chunk has not started. The thread that pops an item from `_waiting` decides its fate."""

    def __init__(self, runner: ItemRunner, clock: Clock, emit: Emitter) -> None:
        self.queues_counting_calls: Collection[str] = ()
        self._runner = runner
        self._clock = clock
        self._warning = SeparationWarning(emit)
        self._waiting: dict[ClaimKey, tuple[ChunkItem, int]] = {}

    def start(self, runs: Sequence[Run]) -> None:
        """Keep these items until `start_chunk` names them. A shutdown returns them to their queue."""
        now = self._clock.steady()
        for item in cast("Sequence[ChunkItem]", runs):
            if (outcome := item.admit()) is not None:
                self._runner.end(item, outcome)
                continue
            self._waiting[item.key] = (item, now)
            item.on_graceful_stop = partial(self.interrupt, item)
            self.interrupt(item)

    def interrupt(self, run: Run) -> None:
        """End an item at once if it has been asked to stop and is still waiting."""
        if (outcome := run.outcome_if_stopped()) is not None and self._waiting.pop(run.key, None) is not None:
            self._runner.end(run, replace(outcome, started=False))
            run.drop_references()

    def give_up(self, run: Run) -> bool:  # noqa: ARG002  required by the Executor protocol
        """Return False, because a waiting item has nothing to kill."""
        return False

    def give_back(self, keys: Sequence[ClaimKey], reason: str) -> None:
        """Return those of these items to their queue that are still waiting. The first ends up at the front."""
        for item, _ in filter(None, [self._waiting.pop(key, None) for key in reversed(keys)]):
            self._runner.end(item, Outcome(Ended.RELEASE, error=reason, started=False))
            item.drop_references()

    def start_chunk(self, keys: Iterable[ClaimKey]) -> None:
        """Start those of these items that are still waiting. A single item runs like the job of any other task."""
        now = self._clock.steady()
        items: list[ChunkItem] = []
        for item, since in filter(None, [self._waiting.pop(key, None) for key in keys]):
            # The wait counts as time in the queue, for the job's expiry, its deadline and the statistics.
            item.claim = replace(item.claim, claimed_at=item.claim.claimed_at + now - since)
            items.append(item)
        if not items:
            return
        executor = self._runner.executor_for(items[0].registered, items[0].claim.counters)
        self._warning.record(items)
        if len(items) > 1:
            is_counted = items[0].claim.queue in self.queues_counting_calls
            executor = _RunningChunk(self._runner, executor, is_counted=is_counted)
        for item in items:
            item.executor = executor
        executor.start(items)


class _RunningChunk:
    """The executor of the items of one chunk. It calls the halves of a failed call one by one, in the chunk's slot."""

    def __init__(self, runner: ItemRunner, executor: Executor, *, is_counted: bool) -> None:
        self._runner = runner
        self._is_counted = is_counted
        self._executor = executor
        self._parts: deque[Sequence[ChunkItem]] = deque()
        self._call: ChunkCall | None = None
        self._lock = Lock()

    def start(self, runs: Sequence[Run]) -> None:
        self._parts.append(cast("Sequence[ChunkItem]", runs))
        self._call_next_part()

    def _call_next_part(self) -> None:
        while self._parts:
            items: list[ChunkItem] = []
            for item in self._parts.popleft():
                if (stop := item.stop) is None:
                    items.append(item)
                else:
                    self._end(item, Outcome(stop.ended, error=stop.reason, started=item.begun))
            if items:
                self._call = call = ChunkCall(items, self._executor, self._runner.prepare, is_counted=self._is_counted)
                call.on_end = self._conclude
                self._executor.start([call])
                return

    def _conclude(self, call: ChunkCall, outcome: Outcome, leave: Run | None = None) -> None:
        """End the items of a call, except `leave`, and go on. If an abandoned call returns later, it is ignored."""
        with self._lock:
            if self._call is not call:
                return
            self._call = None
        outcomes, halves = call.conclusion(outcome)
        for half in reversed(halves):
            self._parts.appendleft(half)
            for item in half:  # The timeout starts again with the item's next call.
                self._runner.timers.pop(item.key, None)
        for item, item_outcome in outcomes.items():
            if item is not leave:
                self._end(item, item_outcome)
        self._call_next_part()

    def _end(self, item: ChunkItem, outcome: Outcome) -> None:
        self._runner.end(item, outcome)
        item.drop_references()

    def interrupt(self, run: Run) -> None:
        """Interrupt the current call once all of its items have been asked to stop."""
        call = self._call
        if call is None or any(item.stop is None for item in reversed(call.items)) or run not in call.items:
            return
        call.stop = run.stop
        self._executor.interrupt(call)
        if call.lost():
            call.notify_lost()

    def give_up(self, run: Run) -> bool:
        """Abandon the current call if it was interrupted for this item. Otherwise the item waits for the call's end."""
        call = self._call
        if call is not None and call.stop is None:
            self.interrupt(run)  # The other items may have been left out of the call in the meantime.
        elif call is not None and call.stop is run.stop and run in call.items:
            self._executor.give_up(call)
            self._conclude(call, Outcome(Ended.RELEASE), leave=run)
            return False
        return True
