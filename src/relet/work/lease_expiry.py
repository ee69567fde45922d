"""Decide what happens to a worker's runs when it has not renewed its lease in time."""

from __future__ import annotations

from collections.abc import Callable

from relet.runtime.events import ignore
from relet.work.heartbeat import NOT_RENEWED, Heartbeat
from relet.work.runs.run import Run
from relet.work.runs.runner import Runner
from relet.work.system.task_lookup import adapter_of_task


class LeaseExpiry:
    """Enforces the deadlines of a `Heartbeat`. The watchdog calls it, because the heartbeat thread may be stuck."""

    def __init__(self, runner: Runner, heartbeat: Heartbeat) -> None:
        self.fence: Callable[[bytes, str], None] = ignore
        """Called with the session id and the reason when the worker must give its lease up."""
        self.on_overdue: Callable[[], None] = ignore
        """Called once when the deadline passes and the worker goes on waiting for the store."""
        self._runner = runner
        self._heartbeat = heartbeat
        self._is_overdue = False
        heartbeat.has_unrepeatable_runs = lambda: any(map(self.is_unrepeatable, runner.runs.copy().values()))

    def check(self, now: int) -> int | None:
        """Stop the runs that must not go on. Return the next deadline, if there is one."""
        # The worker may replace an expired lease at any moment, so read the lease's id before its deadline.
        # Otherwise this code could pair the old deadline with the new id, and stop jobs whose lease is valid.
        session_id = self._runner.session
        heartbeat = self._heartbeat
        deadline = heartbeat.deadline
        if not heartbeat.live or session_id is None:
            return None
        if now < deadline:
            self._is_overdue = False
            return deadline
        if heartbeat.must_give_up(now):
            self.fence(session_id, NOT_RENEWED)
            return None
        if not self._is_overdue:
            self._is_overdue = True
            self.on_overdue()
        is_in_grace = now < heartbeat.grace_deadline
        self._runner.stop_lost(
            session_id, NOT_RENEWED, spare=lambda run: (is_in_grace and run.begun) or self.is_unrepeatable(run)
        )
        return heartbeat.grace_deadline if is_in_grace else None

    def is_unrepeatable(self, run: Run) -> bool:
        """Return whether this job is running, and would fail instead of running again if it were stopped."""
        if not (run.begun and run.registered.spec.is_adapted) or run.stop is not None:
            return False
        return not adapter_of_task(run.task).survives_shutdown(run.claim)
