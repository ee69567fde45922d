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
    """The store methods that delete old events. See `relet.store.port.flows.FlowPort`."""

    def has_old_events(self, older_us: int) -> bool:
        with self._db.read() as tx:
            return bool(tx.all("event_any_old", **retention_params(tx, older_us)))

    def event_horizon(self, plain_tasks: Collection[str] = ()) -> EventHorizon:
        rows = [(mark, at) for task, mark, at in self._read_rows("event_horizon") if task not in plain_tasks]
        return EventHorizon(
            event_mark=min(mark for mark, _ in rows if mark is not None),
            since_at=min(at for _, at in rows if at is not None),
        )

    def prune_events(self, older_us: int, limit: int, horizon: EventHorizon | None = None) -> int:
        horizon = horizon or self.event_horizon()
        # Find the events to delete before opening the write transaction, because the search can be slow.
        with self._db.read() as tx:
            events = tx.all("event_unneeded", **retention_params(tx, older_us), limit=2 * limit, **horizon._asdict())
        return min(limit, sum(self._write_batch("old events", partial(_erase_events, events), limit))) if events else 0

    def mark_plain_dead(self, plain_tasks: Collection[str], after: bytes, limit: int) -> bytes | None:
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
