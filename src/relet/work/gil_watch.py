"""Tell whether a worker has lost its lease because a job held the GIL."""

from __future__ import annotations

from collections import deque
from threading import get_ident
from typing import NamedTuple

from relet.runtime.clock import MS, Clock, pause
from relet.work.heartbeat import Heartbeat
from relet.work.runs.run import Run
from relet.work.runs.runner import Runner
from relet.work.system.host import StallDetector

MIN_STALL_US = 1500 * MS
"""A shorter gap between two beats is normal, because the watchdog sleeps for up to a second."""
MAX_STALLS = 1000
WATCHDOG_POLLS = 100
WATCHDOG_POLL_US = 10 * MS


class Stall(NamedTuple):
    """A period in which the watchdog waited for the GIL."""

    began_at: int
    ended_at: int
    tasks: frozenset[str]
    """The tasks that were running in the worker's own process at its end."""


class GilWatch:
    """Records the stalls of the watchdog, which never waits for the store, and relates them to the lease."""

    def __init__(self, runner: Runner, heartbeat: Heartbeat, clock: Clock) -> None:
        self._runner = runner
        self._heartbeat = heartbeat
        self._clock = clock
        self._detector = StallDetector(clock, MIN_STALL_US)
        self._watchdog_thread: int | None = None
        self._beat_at = clock.steady()
        self._stalls: deque[Stall] = deque(maxlen=MAX_STALLS)
        self._lost_sessions: set[bytes] = set()

    def beat(self) -> None:
        """Record a stall, if one has just ended. Only the watchdog calls this."""
        now = self._detector.beat()
        if self._watchdog_thread is None:  # The time until the first beat was the worker's startup.
            self._watchdog_thread = get_ident()
        elif self._detector.gil_was_held:
            tasks = frozenset(run.claim.task for run in self._runner.runs.copy().values() if self._shares_gil(run))
            self._stalls.append(Stall(self._beat_at, now, tasks))
        self._beat_at = now

    def explain_loss(self, session_id: bytes) -> list[Stall]:
        """Return the stalls that have cost this session its lease, if any. Call this before opening the next one."""
        if stalls := self._stalls_that_expired_lease():
            self._lost_sessions.add(session_id)
        return stalls

    def suspects(self, run: Run) -> bool:
        """Return whether this run may have held the GIL until its lease expired. Safe to call from any thread."""
        if not self._shares_gil(run):
            return False
        return bool(self._stalls_that_expired_lease()) or run.session_id in self._lost_sessions

    def _shares_gil(self, run: Run) -> bool:
        return run.begun and run.executor is not self._runner.executors.children

    def _stalls_that_expired_lease(self) -> list[Stall]:
        heartbeat = self._heartbeat
        if self._clock.steady() < heartbeat.deadline:
            return []
        self._await_beat()
        # A renewal needs the GIL many times, so a series of shorter calls can prevent it too.
        renewed_at = heartbeat.renewed_at
        stalls = [
            stall._replace(began_at=max(stall.began_at, renewed_at))
            for stall in self._stalls.copy()
            if stall.ended_at > renewed_at
        ]
        return stalls if total_us(stalls) > heartbeat.lease_us // 2 else []

    def _await_beat(self) -> None:
        """Let the watchdog record a stall that has just ended, because any thread can be the first to get the GIL."""
        if get_ident() == self._watchdog_thread:
            self.beat()
        asked_at = self._clock.steady()
        for _ in range(WATCHDOG_POLLS):  # A time limit could pass in the next stall, before the watchdog has run.
            if asked_at - self._beat_at <= MIN_STALL_US:
                return
            pause(WATCHDOG_POLL_US)


def total_us(stalls: list[Stall]) -> int:
    return sum(stall.ended_at - stall.began_at for stall in stalls)
