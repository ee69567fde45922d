"""Limit the harm of an async task that blocks the event loop to the jobs that have begun, and report it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from inspect import getfile, unwrap
from traceback import FrameSummary
from typing import NamedTuple

from relet.formats.duration import format_us
from relet.formats.textsafe import from_user_code, is_library_file
from relet.job.job import Claim
from relet.rules.monitoring.blocked_loop import BLOCKING_ADVICE, BlockedLoop, Culprit
from relet.runtime.clock import FAR_PAST, HOUR, MINUTE, SECOND, Clock
from relet.runtime.events import Emitter, ignore
from relet.store.port.store import Store
from relet.work.executors.event_loop import LoopExecutor
from relet.work.registry import Registry
from relet.work.runs.run import Run
from relet.work.runs.slow_runs import stack_text

BLOCKED_US = 10 * SECOND
"""Shorter blocks are common and end by themselves, so the worker ignores them."""
MAX_DOUBLINGS = 5
"""Each earlier requeue doubles a job's wait, so that tasks that always block for long cause few requeues."""
LOG_EVERY_US = 10 * MINUTE
REPORT_EVERY_US = 5 * SECOND


class Block(NamedTuple):
    """A block of the event loop that has lasted for `BLOCKED_US`."""

    began_at: int
    checked_at: int
    culprit: Culprit
    tasks: frozenset[str]
    """The tasks that need the loop."""


class LoopWatch:
    """Reacts to a long block of the event loop. Only the watchdog calls `check`."""

    def __init__(self, loop: LoopExecutor, tasks: Registry, clock: Clock, emit: Emitter) -> None:
        self.block: Block | None = None
        self.on_change: Callable[[], None] = ignore
        """Called when a long block is found, and when it has ended."""
        self.skip_tasks: Callable[[Collection[str], Callable[[], None]], None] = ignore
        """See `Dispatcher.skip_tasks`. Without it, the worker keeps claiming async jobs, and returns none."""
        self._loop = loop
        self._tasks = tasks
        self._async_tasks = frozenset(
            name for name, task in tasks.items() if task.is_async and task._spec.executor != "process"
        )
        self._clock = clock
        self._emit = emit
        self._log_at = FAR_PAST

    def check(self) -> None:
        now = self._clock.steady()
        blocked_us = self._loop.blocked_us(now)
        previous = self.block
        if blocked_us < BLOCKED_US:
            if previous is not None:
                self.block = None
                self.skip_tasks((), ignore)
        elif previous is None or now - previous.checked_at >= SECOND:
            self._handle_block(now, blocked_us)
        if (previous is None) != (self.block is None):
            self.on_change()

    def _handle_block(self, now: int, blocked_us: int) -> None:
        frames = from_user_code(self._loop.frames())
        claims = self._loop.current_claims()
        if not (claims or frames):  # The loop only waits for the GIL, which another thread holds.
            return
        culprit = self._culprit(claims, frames)
        self.block = block = Block(now - blocked_us, now, culprit, self._async_tasks | self._loop.awaiting_tasks())
        self.skip_tasks(block.tasks, self._give_back)
        if now >= self._log_at:
            self._log_at = now + LOG_EVERY_US
            self._emit(
                "worker.loop_blocked",
                culprit=culprit.describe(),
                took=format_us(blocked_us // SECOND * SECOND),
                advice=BLOCKING_ADVICE,
                stack=stack_text(frames),
            )

    def _give_back(self) -> None:
        blocked_us = self._loop.blocked_us(self._clock.steady())

        def is_due(run: Run) -> bool:
            return blocked_us >= BLOCKED_US << min(run.claim.counters.releases, MAX_DOUBLINGS) and run.is_returnable

        self._loop.give_back(is_due)

    def _culprit(self, claims: Sequence[Claim], frames: Sequence[FrameSummary]) -> Culprit:
        """Name the application's innermost line. If it is an installed package, only the task's file counts as its own."""
        culprit = Culprit(claims[0].job_id, claims[0].task) if claims else Culprit()
        task_file = self._file_of(culprit.task)
        own = [frame for frame in frames if frame.filename == task_file or not is_library_file(frame.filename)]
        if frame := next(reversed(own or frames[:1]), None):
            return culprit._replace(file=frame.filename, line=frame.lineno or 0, function=frame.name)
        return culprit

    def _file_of(self, task_name: str) -> str | None:
        try:
            return getfile(unwrap(self._tasks[task_name].fn))
        except (KeyError, TypeError):  # The job is unknown, or its task is no function.
            return None


class ReportBlockedLoop:
    """The maintenance task that stores the current block for `relet status`. It must be expedited at each change."""

    name = "report blocked loop"
    every_us = HOUR

    def __init__(self, watch: LoopWatch, worker: str, session: Callable[[], bytes | None], clock: Clock) -> None:
        self._watch = watch
        self._worker = worker
        self._session = session
        self._clock = clock
        self._reported: BlockedLoop | None = None

    def run(self, store: Store) -> int | None:
        block = self._watch.block
        if block is None:
            if self._reported is not None:
                store.withdraw_blocked_loop(self._reported)
                self._reported = None
            return None
        if (session_id := self._session()) is not None:
            since_at = store.now() - (self._clock.steady() - block.began_at)
            self._reported = BlockedLoop(session_id, self._worker, block.culprit, block.tasks, since_at)
            store.report_blocked_loop(self._reported)
        return REPORT_EVERY_US
