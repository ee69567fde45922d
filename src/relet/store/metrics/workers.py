"""Read the list of registered workers, and find out which jobs the live ones can run."""

from __future__ import annotations

import json

from relet.rules.monitoring.run_conditions import LiveWorker
from relet.rules.schedules.schedule import Schedule
from relet.store.db.db_connection import Tx
from relet.store.port.page import MAX_PAGE_SIZE
from relet.store.port.rows import QueueRow, ScheduleRow, SessionRow
from relet.store.port.store import Store


def session_rows(tx: Tx, ended_within_us: int) -> list[SessionRow]:
    """Return the registered workers, including those that stopped or died within the last `ended_within_us`."""
    rows = tx.all("insight_sessions", ended_within_us=ended_within_us, limit=MAX_PAGE_SIZE)
    return [_session(SessionRow(*row)) for row in rows]


def session_row(tx: Tx, session_id: bytes) -> SessionRow | None:
    """Return the registration of the worker with this session id, or None if it does not exist."""
    rows = tx.all("session_row", session_id=session_id)
    return _session(SessionRow(*rows[0])) if rows else None


def _session(row: SessionRow) -> SessionRow:
    return row._replace(
        live=bool(row.live),
        held=int(row.held),
        standby=bool(row.standby),
        holder=row.holder or "",
        waits_for_lock=bool(row.waits_for_lock),
    )


def live_workers(tx: Tx, queue: QueueRow) -> tuple[LiveWorker, ...]:
    """Return the live workers, each with the number of its running jobs that count against this queue's limit."""
    by_session = {} if queue.limit is None else queue.limit.by_session
    return tuple(live_worker(row, by_session.get(row.id, 0)) for row in session_rows(tx, 0) if row.live)


def live_worker(row: SessionRow, of_queue: int = 0) -> LiveWorker:
    """Convert a worker's database row to a `LiveWorker`, which describes the jobs that the worker can run.

    If the caller is reporting on one queue, `of_queue` is the number of that queue's jobs running on this worker.
    """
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


def count_standby_workers(store: Store, row: ScheduleRow) -> int | None:
    """Count the workers that could take over a schedule's always-running job if its current worker died now.

    Returns None if the schedule does not set `standby`. To count, a worker must be alive and not be running the job
    already. It must also know the task, serve the queue, have the required labels and spare capacity, and not be about
    to stop.
    """
    if not row.definition.standby:
        return None
    insights = store.insights
    jobs = [insights.job(job_id) for job_id in row.live]
    holders = {job.session_id for job in jobs if job is not None}
    return sum(1 for session in insights.sessions() if session.id not in holders and could_run(session, row.definition))


def could_run(session: SessionRow, schedule: Schedule) -> bool:
    """Return whether this worker could run the schedule's job, judging by its last heartbeat."""
    able = live_worker(session).can_run(schedule.task, schedule.queue, schedule.needs)
    return session.live and not (session.verb or session.standby) and able and session.busy < session.slots
