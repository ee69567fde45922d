"""Routines: functions that run by themselves, by time, when triggered, or after others; and how they are steered.

@app.routine(every="1m")
def fetch_data(): ...

@app.routine(every="5m", depends_on=["fetch-data"], max_consecutive_failures=3)
def process_data(): ...

app.routines["process-data"].status()
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from uuid import UUID

from relet.app.base import Subject
from relet.job.schedule import ScheduleKind
from relet.operations import schedules
from relet.operations.python import Steered, changed, do
from relet.records.schedules import Backfill, FiringInfo, RoutineStatus
from relet.store.port.page import LONGEST_PAGE

__all__ = ["Backfill", "FiringInfo", "RoutineHandle", "RoutineStatus", "Routines"]


class RoutineHandle:
    """A handle to one routine. All methods raise NotFound if no worker has declared it yet."""

    kind = ScheduleKind.ROUTINE

    def __init__(self, app: Steered, name: str) -> None:
        self._app = app
        self._of = schedules.of(self.kind)
        self.name = name

    def status(self) -> RoutineStatus:
        """Return the routine's definition and current state."""
        return do(self._app, self._of.show, name=self.name)

    def why(self) -> list[str]:
        """Explain why the routine is not running, or when it will run, in sentences with the main reason first."""
        return do(self._app, self._of.why, name=self.name).why

    def history(self, *, before: datetime | None = None, limit: int = 50) -> list[FiringInfo]:
        """A page of the routine's due times and triggers, newest first. `before` is the due time of the last one seen."""
        limit = max(1, min(limit, LONGEST_PAGE))
        return do(self._app, self._of.history, name=self.name, before=before, limit=limit).firings

    def trigger(self, *, force: bool = False, by: str = "", job_id: UUID | None = None) -> UUID:
        """Run the routine now, and return the job's id. Raises Refused if it is disabled, is running, or waits for a dependency,
        unless you pass `force`. Pass `job_id` to make a repeated call safe: one id creates one job."""
        return do(self._app, self._of.trigger, by, name=self.name, force=force, job_id=job_id).job_id

    def backfill(
        self, start: datetime, end: datetime, *, limit: int = 1_000, by: str = "", dry_run: bool = False
    ) -> Backfill:
        """Create one run for each due time from `start` until before `end` that has none, at most `limit` runs. They run one
        after the other, unless `overlap` is "allow". Repeating the call creates no second run. `dry_run` only lists the due
        times.

        Raises UsageError (no due times, or the end has not passed) and Refused (it is disabled, or its queue is closed).
        """
        given = {"name": self.name, "start": start, "end": end, "limit": limit, "dry_run": dry_run}
        return do(self._app, self._of.backfill, by, **given)

    def enable(self, *, by: str = "") -> bool:
        """Enable the routine, and reset its count of failures. Returns False if it was already enabled."""
        return bool(changed(self._app, self._of.enable, by, name=self.name))

    def disable(self, reason: str = "", *, by: str = "") -> None:
        """Start no runs, not even triggered ones, until `enable`. Running jobs continue."""
        do(self._app, self._of.disable, by, name=self.name, reason=reason)

    def pause(self, reason: str = "", *, by: str = "") -> None:
        """Start no scheduled runs until `resume`; triggers still work. Running jobs continue."""
        do(self._app, self._of.pause, by, name=self.name, reason=reason)

    def resume(self, *, by: str = "") -> bool:
        """End the pause, starting with the next due time. Returns False if it was not paused."""
        return bool(changed(self._app, self._of.resume, by, name=self.name))

    def delete(self, *, by: str = "") -> None:
        """Delete a routine whose code is gone; its jobs stay. Raises Refused while a live worker has its task, and would declare
        it again."""
        do(self._app, self._of.delete, by, name=self.name)

    def __repr__(self) -> str:
        return f"<{self.kind.value.capitalize()} {self.name}>"


class Routines(Subject):
    """`app.routines`: the periodic tasks that are declared in code; get one with `app.routines["name"]`."""

    def __getitem__(self, name: str) -> RoutineHandle:
        """The handle of a routine. Reads nothing yet."""
        return RoutineHandle(self._app, name)

    def list(self) -> list[RoutineStatus]:
        """All routines that the store knows, by name."""
        return do(self._app, schedules.routines).routines

    def __iter__(self) -> Iterator[RoutineHandle]:
        return (RoutineHandle(self._app, status.name) for status in self.list())
