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

from relet.job.schedule import ScheduleKind
from relet.operations import schedules
from relet.operations.python import Steered, changed, do
from relet.records.schedules import Backfill, FiringInfo, RoutineStatus
from relet.store.port.page import LONGEST_PAGE

__all__ = ["Backfill", "FiringInfo", "RoutineHandle", "RoutineStatus", "Routines"]


class RoutineHandle:
    """One routine by name. All methods raise NotFound if no worker has declared it yet."""

    kind = ScheduleKind.ROUTINE

    def __init__(self, app: Steered, name: str) -> None:
        self._app = app
        self._of = schedules.of(self.kind)
        self.name = name

    def status(self) -> RoutineStatus:
        """How it is doing."""
        return do(self._app, self._of.show, name=self.name)

    def why(self) -> list[str]:
        """Why it does not run now, or when it will: sentences, the decisive one first."""
        return do(self._app, self._of.why, name=self.name).why

    def history(self, *, before: datetime | None = None, limit: int = 50) -> list[FiringInfo]:
        """A page of its due times and triggers, the newest first. `before` is the due time of the last one seen."""
        limit = max(1, min(limit, LONGEST_PAGE))
        return do(self._app, self._of.history, name=self.name, before=before, limit=limit).firings

    def trigger(self, *, force: bool = False, by: str = "", job_id: UUID | None = None) -> UUID:
        """Run it now, whatever its rule; returns the id of the job. Raises Refused, which says why: it is disabled, it runs,
        or what it depends on has not succeeded. `force` runs it all the same. `job_id` is for who may have to ask again after a
        lost answer: one id makes one job."""
        return do(self._app, self._of.trigger, by, name=self.name, force=force, job_id=job_id).job_id

    def backfill(
        self, start: datetime, end: datetime, *, limit: int = 1_000, by: str = "", dry_run: bool = False
    ) -> Backfill:
        """Make up for due times from `start` until before `end` that have no run: one run for each, at most `limit` of them. They
        keep its overlap, one after the other unless it is "allow". Repeating it makes no second run. `dry_run` makes none and
        says which due times would get one.

        Raises UsageError (no due times, or the end has not passed) and Refused (it is disabled, or its queue is closed).
        """
        given = {"name": self.name, "start": start, "end": end, "limit": limit, "dry_run": dry_run}
        return do(self._app, self._of.backfill, by, **given)

    def enable(self, *, by: str = "") -> bool:
        """Let it run again, with no failures counted. False: it was enabled."""
        return bool(changed(self._app, self._of.enable, by, name=self.name))

    def disable(self, reason: str = "", *, by: str = "") -> None:
        """No runs, not even triggered ones, until it is enabled. What runs goes on."""
        do(self._app, self._of.disable, by, name=self.name, reason=reason)

    def pause(self, reason: str = "", *, by: str = "") -> None:
        """No runs by time until `resume`; it may still be triggered. What runs goes on."""
        do(self._app, self._of.pause, by, name=self.name, reason=reason)

    def resume(self, *, by: str = "") -> bool:
        """Go on with the next due time. False: it was not paused."""
        return bool(changed(self._app, self._of.resume, by, name=self.name))

    def delete(self, *, by: str = "") -> None:
        """Remove it from the store; its jobs stay. Raises Refused while a worker that knows its task lives: it would declare the
        routine again. Meant for routines whose code is gone."""
        do(self._app, self._of.delete, by, name=self.name)

    def __repr__(self) -> str:
        return f"<{self.kind.value.capitalize()} {self.name}>"


class Routines:
    """`app.routines`: by name, or all of them."""

    def __init__(self, app: Steered) -> None:
        self._app = app

    def __getitem__(self, name: str) -> RoutineHandle:
        """The handle of a routine. Reads nothing yet."""
        return RoutineHandle(self._app, name)

    def list(self) -> list[RoutineStatus]:
        """All routines that the store knows, by name."""
        return do(self._app, schedules.routines).routines

    def __iter__(self) -> Iterator[RoutineHandle]:
        return (RoutineHandle(self._app, status.name) for status in self.list())
