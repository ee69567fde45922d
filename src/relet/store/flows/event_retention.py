"""Delete old events (from `app.emit`) that no flow can receive any more.

Events are kept for every unfinished or dead job that may be a flow. Only the code can tell that a task is not a flow.
For a dead job that fact is stored, because a dead letter can outlive the code of its task.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial

from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Params, Row, Tx
from relet.store.db.retention import retention_params
from relet.store.port.flows import EventHorizon
from relet.store.port.isolation import Selection


class EventRetentionMethods(StoreMethods):
    """The store methods that delete old events."""

    def has_old_events(self, older_us: int) -> bool:
        """Return whether any event is older than `older_us`."""
        with self._db.read() as tx:
            return bool(tx.all("event_any_old", **retention_params(tx, older_us)))

    def event_horizon(self, plain_tasks: Collection[str] = ()) -> EventHorizon:
        """Return the cutoff before which flow events can be deleted, because no job can receive them any more.

        Computing it reads every unfinished and dead job. The jobs of `plain_tasks`, which are not flows, need no events.
        """
        rows = [(mark, at) for task, mark, at in self._read_rows("event_horizon") if task not in plain_tasks]
        return EventHorizon(
            event_mark=min(mark for mark, _ in rows if mark is not None),
            since_at=min(at for _, at in rows if at is not None),
        )

    def prune_events(self, older_us: int, limit: int, horizon: EventHorizon | None = None) -> int:
        """Delete flow events that are older than `older_us`, and return how many were deleted.

        An event is kept if a job could still receive it, or if a flow's cursor has not passed it yet. The argument
        `horizon` identifies the oldest event that a job could still receive. By default it is looked up with
        `event_horizon()`.
        """
        horizon = horizon or self.event_horizon()
        # Find the events to delete before opening the write transaction, because the search can be slow.
        with self._db.read() as tx:
            events = tx.all("event_unneeded", **retention_params(tx, older_us), limit=2 * limit, **horizon._asdict())
        return min(limit, sum(self._write_batch("old events", partial(_erase_events, events), limit))) if events else 0

    def mark_plain_dead(self, plain_tasks: Collection[str], after: bytes, limit: int) -> bytes | None:
        """Record which dead letters are ordinary jobs and not flows, so that old flow events can be deleted.

        A dead flow may need old events when it is retried. The store cannot always tell whether a dead job is a flow,
        so it keeps the events until this method has marked the job as ordinary. `plain_tasks` names the tasks that are
        not flows.

        One call handles up to `limit` dead letters. It returns a cursor to pass as `after` in the next call, or None at
        the end.
        """
        page = self._read_rows("dead_unmarked", past=after, limit=limit)
        if rows := [{"job_id": job_id} for job_id, task in page if task in plain_tasks]:
            self._write_batch("dead letters of plain tasks", partial(_mark_plain, rows))
        return page[-1][0] if len(page) == limit else None


def _erase_events(events: Sequence[Row], tx: Tx, selection: Selection) -> int:
    rows = [{"id": event_id} for (event_id,) in selection.take(events, "event")]
    if rows:
        tx.many("erase_event", rows)
    return len(rows)


def _mark_plain(rows: Sequence[Params], tx: Tx, selection: Selection) -> None:
    tx.many("dead_mark_plain", selection.take(rows, "job", lambda row: row["job_id"]))
