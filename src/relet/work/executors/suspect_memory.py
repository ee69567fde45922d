"""Keep the child processes of suspects, the jobs that may have killed workers, within the container's memory.

The kernel may kill all processes of a container together, so a child process does not isolate a job that exhausts memory.
A suspect therefore starts only if its process fits, and is ended just before the container reaches its limit.
"""

from __future__ import annotations

import os
from typing import NamedTuple
from uuid import UUID

from msgspec.structs import replace

from relet.job.outcome import Ended, Outcome
from relet.records.formatting import size
from relet.runtime.clock import SECOND, jitter
from relet.runtime.events import Emitter
from relet.runtime.platform.memory import MemoryLimit, find_memory_limit, process_bytes
from relet.work.executors.child_process import ChildProcess
from relet.work.executors.guard import descendants
from relet.work.runs.run import Run
from relet.work.system.task_lookup import adapter_of_task

MARGIN = 0.03
"""The share of the limit that is still free when a suspect is ended. Amounts below it count as insignificant."""
CROWDED = 0.8
"""No second suspect starts above this share of the limit. Whatever fills the rest counts as the cause of a shortage."""

MAX_POSTPONEMENTS = 6
FIRST_POSTPONEMENT_US = 5 * SECOND
"""Each postponement is twice as long as the one before, so together they last about five minutes."""
MAX_POSTPONEMENTS_IF_CROWDED_OUT = 12
"""The limit for a job that uses up the last memory, but less than its neighbours. It amounts to about six hours."""
WAIT_IN_LINE_US = 2 * SECOND
"""How much longer a job waits each time that other suspects have the memory."""
MAX_WAITS_IN_LINE = 200
"""How often a job waits in that way before it counts as a postponement. It amounts to about eleven hours."""

MIN_POLL_MS = 10
MAX_POLL_MS = 250
FAST_BYTES_PER_MS = 4 << 20
"""The next check comes before an allocation at this speed could use up the free memory."""


class _Reading(NamedTuple):
    container_bytes: int
    own_bytes: int


class _Suspect:
    """A suspect that has a child process, and the memory of that process and its descendants."""

    def __init__(self, run: Run, expected_bytes: int) -> None:
        self.run = run
        self.expected_bytes = expected_bytes
        self.pids: list[int] = []
        """The child and its descendants. It is empty until the job begins."""
        self.import_bytes = 0
        self.own_bytes = 0
        self.earlier = _Reading(0, 0)
        """The last reading before the container became crowded, or else its lowest since the job began."""
        self.sampled_at_bytes = 0
        self.outcome: Outcome | None = None
        """The run's outcome, once its process has been killed."""

    @property
    def growth_bytes(self) -> int:
        return self.own_bytes - self.import_bytes

    @property
    def recent_growth_bytes(self) -> int:
        return self.own_bytes - self.earlier.own_bytes

    @property
    def may_repeat(self) -> bool:
        """Whether the job would run again if its process were killed now."""
        spec = self.run.registered.spec
        if not self.run.begun:
            return True
        if spec.is_adapted:
            return adapter_of_task(self.run.task).survives_shutdown(self.run.claim)
        return not self.run.runs_once

    @property
    def can_be_postponed(self) -> bool:
        return self.may_repeat and self.run.options.memory_postponements < MAX_POSTPONEMENTS

    def measure(self) -> None:
        self.own_bytes = sum(map(process_bytes, self.pids))

    def sample(self, used_bytes: int, limit_bytes: int) -> None:
        """Look for new subprocesses, and keep a reading with which to compare a later shortage."""
        self.pids[1:] = descendants(self.pids[0])
        self.measure()
        self.sampled_at_bytes = used_bytes
        if used_bytes < max(CROWDED * limit_bytes, self.earlier.container_bytes):
            self.earlier = _Reading(used_bytes, self.own_bytes)


class SuspectMemory:
    """Decides which suspects may start, and which to end. Without a readable limit, it does nothing.

    Once jobs run, only the process pool's thread uses it.
    """

    def __init__(self, emit: Emitter) -> None:
        self._emit = emit
        self._worker_bytes = 0
        self._import_bytes = 0
        """The expected size of a new child: that of the worker before its first job, or of the last child if larger."""
        self._limit: MemoryLimit | None = None
        self._suspects: dict[ChildProcess, _Suspect] = {}
        self._used_bytes = 0

    # ── starting ──────────────────────────────────────────────────────────────────────────────────────────────────
    def measure_worker(self) -> None:
        """Record the worker's size. Call this after its `around_worker` hooks have started, and before its first job."""
        self._worker_bytes = self._import_bytes = process_bytes(os.getpid())

    def admit(self, run: Run, *, is_forked: bool) -> Outcome | None:
        """Return None if this suspect may get a child process now, and otherwise the outcome that postpones it."""
        limit = self._limit = find_memory_limit()
        if limit is None:
            return None
        used_bytes = limit.used_bytes()
        reserved_bytes = sum(max(0, each.expected_bytes - each.own_bytes) for each in self._suspects.values())
        needed_bytes = self._expected_bytes(run, is_forked=is_forked)
        has_line = any(each.run.pace is None for each in self._suspects.values())  # A continuous job never ends.
        allowed_share = CROWDED if has_line else 1 - MARGIN
        if used_bytes + reserved_bytes + needed_bytes <= allowed_share * limit.limit_bytes:
            return None
        if has_line and run.options.false_starts < MAX_WAITS_IN_LINE:
            # Jobs that came back together would leave the memory unused in between.
            delay_us = round(WAIT_IN_LINE_US * (run.options.false_starts + 1) * (0.5 + jitter().random()))
            error = "it waits for the memory that other isolated jobs are using"
            return Outcome(Ended.SNOOZE, error=error, delay_us=delay_us, started=False)
        error = (
            f"its process needs about {size(needed_bytes)} of memory, and the container already uses "
            f"{size(used_bytes)} of its {size(limit.limit_bytes)}"
        )
        if run.options.memory_postponements < MAX_POSTPONEMENTS:
            return self._postpone(run, error, run.options.memory_needed_bytes)
        self._warn("job.starts_without_memory", run, error)
        return None

    def _expected_bytes(self, run: Run, *, is_forked: bool) -> int:
        return max(run.options.memory_needed_bytes, 0 if is_forked else self._import_bytes)

    def add(self, child: ChildProcess, run: Run, *, is_forked: bool) -> None:
        """Watch the new child process of a suspect that `admit` has let through."""
        if self._limit is not None:
            self._suspects[child] = _Suspect(run, self._expected_bytes(run, is_forked=is_forked))

    def begin(self, child: ChildProcess, pid: int) -> None:
        """Record that a child has finished its imports. Whatever it allocates from now on is the job's own growth."""
        if self._limit is None or (suspect := self._suspects.get(child)) is None:
            return
        suspect.pids = [pid]
        suspect.measure()
        suspect.import_bytes = suspect.own_bytes
        self._import_bytes = max(self._worker_bytes, suspect.import_bytes)
        suspect.expected_bytes = suspect.run.options.memory_needed_bytes
        suspect.sampled_at_bytes = self._limit.used_bytes()
        suspect.earlier = _Reading(suspect.sampled_at_bytes, suspect.own_bytes)

    def remove(self, child: ChildProcess) -> Outcome | None:
        """Forget a child that has exited. If it was killed for lack of memory, return the outcome of its run."""
        suspect = self._suspects.pop(child, None)
        if suspect is None or suspect.outcome is None:
            return None
        if suspect.outcome.ended is Ended.SNOOZE and not suspect.may_repeat:  # It began just before the kill.
            return Outcome(Ended.RELEASE, error=suspect.outcome.error)
        return replace(suspect.outcome, started=suspect.run.begun)

    # ── watching ──────────────────────────────────────────────────────────────────────────────────────────────────
    def check(self) -> int | None:
        """End a suspect if memory is about to run out. Return the milliseconds until the next check, if one is needed."""
        if self._limit is None or not self._suspects:
            return None
        limit_bytes = self._limit.limit_bytes
        previous_bytes, self._used_bytes = self._used_bytes, self._limit.used_bytes()
        spare_bytes = round((1 - MARGIN) * limit_bytes) - self._used_bytes
        if spare_bytes >= 0:
            self._sample_one(limit_bytes)
        elif self._used_bytes > previous_bytes and not any(child.killed for child in self._suspects):
            self._make_room(limit_bytes)
        return min(max(MIN_POLL_MS, spare_bytes // FAST_BYTES_PER_MS), MAX_POLL_MS)

    def _sample_one(self, limit_bytes: int) -> None:
        """Renew the most outdated reading. Measuring every suspect could delay the next check for too long."""
        drift = {each: abs(self._used_bytes - each.sampled_at_bytes) for each in self._suspects.values() if each.pids}
        stalest = max(drift, key=drift.__getitem__, default=None)
        if stalest is not None and drift[stalest] > MARGIN * limit_bytes:
            stalest.sample(self._used_bytes, limit_bytes)

    def _make_room(self, limit_bytes: int) -> None:
        """Kill the suspect that has caused the shortage. If none has, kill those that lose the least work."""
        running = {child: suspect for child, suspect in self._suspects.items() if child.run is not None}
        for suspect in running.values():
            suspect.measure()
        causes = [child for child, suspect in running.items() if self._is_cause(suspect, limit_bytes)]
        causes.sort(key=lambda child: running[child].recent_growth_bytes)
        movable = [child for child, suspect in running.items() if suspect.can_be_postponed]
        importing = [child for child in movable if not running[child].pids]
        # The first import goes on, or the same jobs could start and be killed together again and again.
        for child in causes[-1:] or importing[1:] or importing or movable[-1:]:
            child.kill()
            running[child].outcome = self._outcome(running[child], limit_bytes, is_cause=bool(causes))

    def _is_cause(self, suspect: _Suspect, limit_bytes: int) -> bool:
        """Return whether the job has grown, and has used up more of the last free memory than all else together."""
        rise_bytes = self._used_bytes - suspect.earlier.container_bytes
        return suspect.growth_bytes > MARGIN * limit_bytes and 2 * suspect.recent_growth_bytes > rise_bytes

    def _is_to_blame(self, suspect: _Suspect, limit_bytes: int) -> bool:
        """Return whether to charge a crash to the job that has caused a shortage, instead of trying it with more room."""
        postponements = suspect.run.options.memory_postponements
        if not suspect.may_repeat or postponements >= MAX_POSTPONEMENTS_IF_CROWDED_OUT:
            return True
        neighbours_bytes = self._used_bytes - suspect.own_bytes - self._worker_bytes
        if postponements >= MAX_POSTPONEMENTS:
            return neighbours_bytes < suspect.growth_bytes
        others = [each for each in self._suspects.values() if each is not suspect]
        is_only_suspect = sum(each.own_bytes or each.expected_bytes for each in others) < MARGIN * limit_bytes
        return is_only_suspect and 4 * neighbours_bytes < suspect.growth_bytes

    def _outcome(self, suspect: _Suspect, limit_bytes: int, *, is_cause: bool) -> Outcome:
        error = f"its process was killed, because the container was about to run out of memory ({size(limit_bytes)})"
        if is_cause:
            error += f". The job had grown by {size(suspect.growth_bytes)}"
        if is_cause and self._is_to_blame(suspect, limit_bytes):
            overhead = f"its imports take another {size(suspect.import_bytes)}"
            return Outcome(Ended.CRASH, error=f"{error}, and {overhead}. Make it use less, or raise the limit")
        needed_bytes = suspect.own_bytes + round(MARGIN * limit_bytes)
        return self._postpone(suspect.run, error, max(needed_bytes, suspect.run.options.memory_needed_bytes))

    def _postpone(self, run: Run, error: str, needed_bytes: int) -> Outcome:
        self._warn("job.waits_for_memory", run, error)
        count = run.options.memory_postponements
        return Outcome(
            Ended.SNOOZE,
            error=error,
            delay_us=FIRST_POSTPONEMENT_US << count,
            started=False,
            option_changes={"memory_postponements": count + 1, "memory_needed_bytes": needed_bytes},
        )

    def _warn(self, event: str, run: Run, error: str) -> None:
        self._emit(event, job=str(UUID(bytes=run.claim.job_id)), task=run.claim.task, error=error)
