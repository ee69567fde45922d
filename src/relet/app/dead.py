"""`app.dead`: Python's door to `relet.operations.dead` and `relet.operations.causes`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any, TypedDict, Unpack
from uuid import UUID

from relet.app.base import Steered, refuse_slips, task_name_of
from relet.app.options import check_names
from relet.app.task import AnyTask
from relet.job.duration import Duration
from relet.job.ids import as_uuid
from relet.operations import causes, dead
from relet.operations.bulk import Changes
from relet.operations.operation import Operation
from relet.operations.python import changed, do
from relet.records.dead import CauseInfo, DeadJob, DeadStats, MutedCause
from relet.store.port.page import LONGEST_PAGE


class DeadConditions(TypedDict, total=False):
    """Which dead letters: all given conditions hold. Without `resolved`, the unresolved ones."""

    task: AnyTask | str
    queue: str
    reason: str
    """attempts, permanent, rejected, poison or deadline."""
    error: str
    """Part of the error's text; not case-sensitive."""
    cause: str
    """The key of its cause, as `app.dead.causes()` names it."""
    since: datetime | Duration
    """Dead then or later; a duration counts back from now."""
    until: datetime | Duration
    resolved: bool | None
    """None: resolved or not."""


class Dead:
    """`app.dead`."""

    def __init__(self, app: Steered) -> None:
        self._app = app

    def list(
        self, *, limit: int = 50, before: UUID | str | None = None, **query: Unpack[DeadConditions]
    ) -> list[DeadJob]:
        """A page of dead letters, newest first. `before` is the id of the last one seen."""
        said = {**_said(query), "before": None if before is None else as_uuid(before), "counted": False}
        return do(self._app, dead.ls, **said, limit=min(limit, LONGEST_PAGE)).dead if limit > 0 else []

    async def alist(
        self, *, limit: int = 50, before: UUID | str | None = None, **query: Unpack[DeadConditions]
    ) -> list[DeadJob]:
        """`list` from async code."""
        return await self._app.threads.run(lambda: self.list(limit=limit, before=before, **query))

    def walk(self, **query: Unpack[DeadConditions]) -> Iterator[DeadJob]:
        """All of them, page by page."""
        before: UUID | None = None
        while page := self.list(limit=dead.PAGE, before=before, **query):
            yield from page
            before = page[-1].id

    def undo(self, job_id: UUID | str, *, by: str = "") -> UUID:
        """Give up a dead flow, and undo its steps. Returns the id of the job that does it. Raises NotFound, and Refused if
        there is nothing to undo."""
        from relet.operations import flows

        return do(self._app, flows.undo, by, id=job_id).undo_id

    def count(self, **query: Unpack[DeadConditions]) -> int:
        """How many match. Counting stops at 100,000."""
        return do(self._app, dead.ls, **_said(query), limit=1).total or 0

    def get(self, job_id: UUID | str) -> DeadJob:
        """One dead letter. Raises NotFound."""
        return do(self._app, dead.show, id=as_uuid(job_id))

    def stats(self) -> list[DeadStats]:
        """Per queue."""
        return do(self._app, dead.stats).queues

    def retry(self, job_id: UUID | str, *, patch: Mapping[str, Any] | None = None, by: str = "") -> None:
        """Let it run again, with fresh counters; `patch` gives arguments by name that are different now.

        Raises NotFound, PayloadError (a patch that does not fit the task) and UniqueConflict (its key is taken).
        """
        do(self._app, dead.retry, by, id=as_uuid(job_id), patch=dict(patch or {}))

    def retry_all(
        self,
        *,
        patch: Mapping[str, Any] | None = None,
        dry_run: bool = False,
        by: str = "",
        **query: Unpack[DeadConditions],
    ) -> int:
        """Retry every one that matches, without a condition all that are not resolved; returns how many, or how many it would be.

        `patch` gives arguments by name that are different now: for jobs that were enqueued before a parameter was added. One
        whose unique key is taken stays where it is. Raises PayloadError at the first one that the patch does not fit, and
        UsageError for a condition that is None or empty.
        """
        return self._all(dead.retry_many, by, query, dry_run, patch=dict(patch or {}), strict=True)

    def resolve_all(
        self, *, note: str = "", dry_run: bool = False, by: str = "", **query: Unpack[DeadConditions]
    ) -> int:
        """Mark every one that matches as dealt with; the rest is as in `retry_all`."""
        return self._all(dead.resolve_many, by, query, dry_run, note=note)

    def delete_all(self, *, dry_run: bool = False, by: str = "", **query: Unpack[DeadConditions]) -> int:
        """Remove every one that matches, and its job, for good; the rest is as in `retry_all`."""
        return self._all(dead.delete_many, by, query, dry_run)

    def resolve(self, job_id: UUID | str, *, by: str = "", note: str = "") -> None:
        """Mark it as dealt with: retention may forget it from then on. Raises NotFound."""
        do(self._app, dead.resolve, by, id=as_uuid(job_id), note=note)

    def reopen(self, job_id: UUID | str, *, by: str = "", note: str = "") -> None:
        """Take that back. Raises NotFound."""
        do(self._app, dead.resolve, by, id=as_uuid(job_id), resolved=False, note=note)

    def delete(self, job_id: UUID | str, *, by: str = "") -> None:
        """Remove it and its job for good. Raises NotFound."""
        do(self._app, dead.delete, by, id=as_uuid(job_id))

    def causes(self, *, task: AnyTask | str | None = None, queue: str | None = None) -> list[CauseInfo]:
        """Why jobs are dead: the newest 10,000 that are not resolved, by task and error, the most frequent causes first."""
        return do(self._app, causes.ls, task=task_name_of(task), queue=queue, limit=causes.MOST_FAILURES).causes

    def muted(self) -> list[MutedCause]:
        """Causes that are muted, the latest first."""
        return do(self._app, causes.muted).muted

    def mute(self, cause: str, *, by: str = "", note: str = "") -> int:
        """Resolve dead letters of this cause, now and whenever they come; returns how many were there. `cause` is its key. Raises
        NotFound."""
        return do(self._app, causes.mute, by, causes=[cause], note=note).jobs

    def note(self, cause: str, note: str, *, by: str = "") -> None:
        """Write the note of a cause, which is shown with it, also when it comes back. Raises NotFound."""
        do(self._app, causes.note, by, cause=cause, note=note)

    def unmute(self, cause: str, *, by: str = "") -> bool:
        """Let later ones wait for somebody again; what was resolved stays so. False: it was not muted."""
        return bool(changed(self._app, causes.unmute, by, causes=[cause]))

    def _all(self, act: Operation[Changes], by: str, query: DeadConditions, dry_run: bool, **given: Any) -> int:
        refuse_slips("app.dead", {name: value for name, value in query.items() if name != "resolved"})
        found = do(self._app, act, by, **_said(query), **given, all=True, dry_run=dry_run)
        return found.matched if dry_run else found.done


def _said(query: DeadConditions) -> dict[str, Any]:
    """In the words of operations."""
    check_names("app.dead", DeadConditions, query)
    resolved, cause = query.get("resolved", False), query.get("cause")
    said = {name: None if value == "" else value for name, value in query.items() if name != "cause"}
    return {
        **said,
        "task": task_name_of(query.get("task")) or None,
        "resolved": "any" if resolved is None else resolved,
        "causes": [cause] if cause else None,
    }
