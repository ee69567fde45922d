"""Read queues for display: their settings, their job counts up to a cap, and how long the oldest ready job
has waited.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from relet.job.state import State
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Row, Tx
from relet.store.limits.held_jobs import with_held_jobs
from relet.store.limits.queue_limits import limits_in
from relet.store.port.page import ANY_TEXT, MAX_PAGE_SIZE
from relet.store.port.rows import QueueRow, ShareRow


class QueueReading(StoreMethods):
    """The store methods that read queues and their job counts.

    Jobs are counted only up to `cap`, so a count equal to `cap` means "at least this many".
    """

    def queues(self, cap: int = 100_000) -> list[QueueRow]:
        """Return every queue that has jobs or is paused, closed or limited, by name.

        `dead` counts unresolved dead letters, and `held` describes the jobs that are due but held back.
        """
        with self._db.read() as tx:
            return with_held_jobs(tx, all_queues(tx, cap), cap)

    def queue(self, name: str, cap: int = 100_000) -> QueueRow:
        """Return one queue with its job counts. Counting stops at `cap`. A queue that was never used is returned as
        empty.
        """
        with self._db.read() as tx:
            return next(iter(with_held_jobs(tx, all_queues(tx, cap, name), cap, name)), QueueRow(name))

    def shares(self, queue: str, cap: int = 100_000) -> list[ShareRow]:
        """Return up to 500 tenants of a queue, sorted by their number of ready jobs, highest first."""
        rows = self._read_rows("share_rows", queue=queue, cap=cap, limit=MAX_PAGE_SIZE)
        return [ShareRow(tenant, int(weight), int(ready), oldest) for tenant, weight, ready, oldest in rows]

    def counts(self, cap: int = 100_000) -> dict[State, int]:
        """Count the jobs in each state, up to a maximum of `cap` per state.

        Succeeded and cancelled jobs share one maximum: only the newest `cap` finished jobs are counted.
        """
        with self._db.read() as tx:
            return count_states(tx, cap)


def count_states(tx: Tx, cap: int) -> dict[State, int]:
    """Return the number of jobs in each state, counting at most `cap` jobs per state.

    The counts of succeeded and cancelled jobs cover only the newest finished jobs, at most `cap` in total.
    """
    states = State.WAITING, State.SCHEDULED, State.READY, State.RUNNING, State.DEAD, State.SUCCEEDED, State.CANCELLED
    counts = *tx.all("count_pointers", cap=cap)[0], *tx.all("count_finished", cap=cap)[0]
    by_state = dict(zip(states, counts, strict=True))
    return {state: int(by_state[state]) for state in State}


def oldest_ready(tx: Tx) -> int | None:
    """Return the time at which the longest-waiting ready job of any queue became ready, or None if no job is ready."""
    return min(oldest_by_queue(tx).values(), default=None)


def oldest_by_queue(tx: Tx) -> dict[str, int]:
    """Return, for each queue with ready jobs, the time at which its longest-waiting job became ready."""
    return _oldest_per_queue(tx.all("queue_lanes", queue=ANY_TEXT, cap=0))


def settings_of(tx: Tx, queue: str) -> QueueRow:
    """Return a queue with its settings and limit, but without job counts."""
    settings = _read_settings(tx, queue).get(queue, QueueRow(queue))
    return settings._replace(limit=limits_in(tx, queue).get(queue))


def all_queues(tx: Tx, cap: int, only: str = ANY_TEXT) -> list[QueueRow]:
    """Return all known queues sorted by name, or only the queue named `only` if it is known."""
    settings = _read_settings(tx, only)
    limits = limits_in(tx, only)
    lanes = tx.all("queue_lanes", queue=only, cap=cap)
    ready = _sum_by_queue(lanes)
    oldest = _oldest_per_queue(lanes)
    waiting = _count_waiting(tx, cap)
    scheduled, running, dead = (
        _sum_by_queue(tx.all(f"queue_{table}", cap=cap)) for table in ("scheduled", "running", "dead")
    )
    return [
        settings.get(name, QueueRow(name))._replace(
            ready=min(ready[name], cap),
            running=running[name],
            scheduled=scheduled[name],
            dead=dead[name],
            oldest_ready_at=oldest.get(name),
            limit=limits.get(name),
            waiting=waiting[name],
        )
        for name in sorted({*settings, *limits, *ready, *waiting, *scheduled, *running, *dead})
        if only in (ANY_TEXT, name)
    ]


def _count_waiting(tx: Tx, cap: int) -> Counter[str]:
    """Count the waiting jobs of each queue, stopping at a total of `cap` jobs.

    Undo jobs that only wait in case their flow fails are not counted. They are counted if the cap was reached, however,
    because the caller needs a total of `cap` to recognize that there are more jobs.
    """
    rows = tx.all("queue_waiting", cap=cap)
    waiting = _sum_by_queue(rows)
    if waiting.total() < cap:
        waiting.subtract({queue: int(undos) for queue, _, undos in rows})
    return waiting


def _read_settings(tx: Tx, queue: str) -> dict[str, QueueRow]:
    return {row[0]: _with_settings(row) for row in tx.all("queue_settings", queue=queue)}


def _with_settings(row: Row) -> QueueRow:
    settings = QueueRow(*row)
    return (
        settings._replace(paused_by=None, pause_reason=None, resume_at=None) if settings.paused_at is None else settings
    )


def _sum_by_queue(rows: Iterable[Row]) -> Counter[str]:
    total: Counter[str] = Counter()
    for queue, count, *_ in rows:
        total[queue] += int(count)
    return total


def _oldest_per_queue(lanes: Iterable[Row]) -> dict[str, int]:
    oldest: dict[str, int] = {}
    for queue, _, *heads in lanes:
        for ready_at in heads:
            if ready_at is not None:
                oldest[queue] = min(ready_at, oldest.get(queue, ready_at))
    return oldest
