"""The registry of workers, as it is read: sessions, and what those that live could run."""

from __future__ import annotations

import json

from relet.job.surroundings import LiveWorker
from relet.store.engine.link import Tx
from relet.store.port.page import LONGEST_PAGE
from relet.store.port.rows import QueueRow, SessionRow


def session_rows(tx: Tx, ended_within_us: int) -> list[SessionRow]:
    """The registry, in an open transaction."""
    rows = tx.all("insight_sessions", ended_within_us=ended_within_us, limit=LONGEST_PAGE)
    return [_session(SessionRow(*row)) for row in rows]


def session_row(tx: Tx, session_id: bytes) -> SessionRow | None:
    """One session."""
    rows = tx.all("session_row", session_id=session_id)
    return _session(SessionRow(*rows[0])) if rows else None


def _session(row: SessionRow) -> SessionRow:
    return row._replace(live=bool(row.live), held=int(row.held), standby=bool(row.standby), holder=row.holder or "")


def live_workers(tx: Tx, queue: QueueRow) -> tuple[LiveWorker, ...]:
    """The workers that live, and how much of the queue each holds."""
    by_session = {} if queue.limit is None else queue.limit.by_session
    return tuple(live_worker(row, by_session.get(row.id, 0)) for row in session_rows(tx, 0) if row.live)


def live_worker(row: SessionRow, of_queue: int = 0) -> LiveWorker:
    """A session that lives, as what can run jobs."""
    return LiveWorker(
        row.worker,
        frozenset(json.loads(row.queues)),
        frozenset(json.loads(row.tasks)),
        frozenset(json.loads(row.offers)),
        row.slots,
        row.held,
        row.tier,
        row.verb,
        of_queue,
        row.seat,
        row.holder,
        row.standby,
    )
