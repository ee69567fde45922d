"""Read the dependencies between jobs: parents, children, batches, and the jobs that were skipped.

A skipped job was cancelled because a dependency failed. A job's rows in `edge` tell why it was cancelled. A skip stores
the parent's outcome there, whereas any other cancellation closes the open dependencies as "moot".
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from relet.job.dependencies import satisfied
from relet.job.job import options_of
from relet.job.unique_conflict import POSITIONS_PER_CALL
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Row, Tx
from relet.store.port.page import ANY_TEXT, FIRST_ID, LAST_ID, page_size
from relet.store.port.rows import BatchRow, EdgeRow, ParentRow

# ── Parents, children and batches ──


class DependencyReading(StoreMethods):
    """The store methods that read dependency edges and batches."""

    def parents(self, job_id: bytes, limit: int = 100) -> list[EdgeRow]:
        """Return the dependencies that a job waits for or has waited for, unresolved ones first."""
        with self._db.read() as tx:
            return parents_of(tx, job_id, limit)

    def children(self, node_id: bytes, limit: int = 100) -> list[EdgeRow]:
        """Return one dependency row for each job that depends on this job or batch, oldest first."""
        return [_edge_row(row) for row in self._read_rows("insight_children", job_id=node_id, limit=page_size(limit))]

    def skipped_dependents(self, job_ids: Sequence[bytes]) -> set[bytes]:
        """Return the jobs that depend on these jobs, even indirectly, and were cancelled because a dependency failed."""
        with self._db.read() as tx:
            return set(find_skipped(tx, job_ids))

    def results(self, job_id: bytes) -> list[ParentRow]:
        """Return the results of all parents of a job, in the order in which the job named them."""
        return [ParentRow(*row) for row in self._read_rows("insight_results", job_id=job_id)]

    def batch(self, batch_id: bytes) -> BatchRow | None:
        """Return one batch with its job counts, or None."""
        rows = self._read_rows("insight_batch", batch_id=batch_id)
        return BatchRow(*rows[0]) if rows else None

    def batches(
        self, label: str = "", only_open: bool = False, before: bytes | None = None, limit: int = 50
    ) -> list[BatchRow]:
        """Return a page of batches, newest first."""
        state = "open" if only_open else ANY_TEXT
        rows = self._read_rows(
            "insight_batches", label=label, state=state, before=before or LAST_ID, limit=page_size(limit)
        )
        return [BatchRow(*row) for row in rows]

    def members(self, batch_id: bytes, state: str = "", after: bytes | None = None, limit: int = 50) -> list[bytes]:
        """Return a page of a batch's job ids, oldest first.

        `state` is open, dead, succeeded, cancelled, or empty for all.
        """
        past = after or FIRST_ID
        rows = self._read_rows("insight_members", batch_id=batch_id, state=state, past=past, limit=page_size(limit))
        return [job_id for (job_id,) in rows]


def parents_of(tx: Tx, job_id: bytes, limit: int) -> list[EdgeRow]:
    return [_edge_row(row) for row in tx.all("insight_parents", job_id=job_id, limit=page_size(limit))]


def edges_of(tx: Tx, job_id: bytes) -> tuple[int, int]:
    """Return how many jobs or batches a job depends on, and how many of them it is still waiting for."""
    total, still_open = tx.all("insight_edges", job_id=job_id)[0]
    return int(total), int(still_open)


def _edge_row(row: Row) -> EdgeRow:
    edge = EdgeRow(*row)
    return edge._replace(hold=bool(edge.hold), is_batch=bool(edge.is_batch))


# ── Skipped jobs ──


_MOOT = "moot"


class ClosedEdge(NamedTuple):
    """A dependency of a cancelled job."""

    parent_id: bytes
    place: int
    need: str
    hold: int
    outcome: str

    @property
    def is_met(self) -> bool:
        return self.outcome != _MOOT and satisfied(self.need, self.outcome)

    @property
    def has_failed(self) -> bool:
        return self.outcome != _MOOT and not satisfied(self.need, self.outcome)


class CancelledJob(NamedTuple):
    """A cancelled job that depends on the job `origin`, directly or indirectly."""

    id: bytes
    task: str
    options: str | None
    origin: bytes
    edges: list[ClosedEdge]

    @property
    def calls(self) -> list[list[ClosedEdge]]:
        """The dependencies of each enqueue call. Only a unique job can stand for several calls."""
        if options_of(self.options).unique is None:
            return [self.edges]
        calls: dict[int, list[ClosedEdge]] = {}
        for edge in self.edges:
            calls.setdefault(edge.place // POSITIONS_PER_CALL, []).append(edge)
        return list(calls.values())

    @property
    def was_skipped(self) -> bool:
        return all(any(edge.has_failed for edge in call) for call in self.calls)


def batch_of(options: str | None) -> bytes | None:
    """Return the id of the batch that a job's stored options name."""
    return options_of(options).batch_id


def find_skipped(tx: Tx, job_ids: Collection[bytes]) -> dict[bytes, CancelledJob]:
    """Return the skipped jobs that need the success of these jobs or of their batches, directly or indirectly."""
    skipped: dict[bytes, CancelledJob] = {}
    origins = {job_id: job_id for job_id in job_ids}
    level: dict[bytes, str | None] = {row[0]: row[1] for row in tx.each("job_options", _params("job_id", job_ids))}
    while level:
        parents = list(level)
        for job_id, options in level.items():
            if (batch := batch_of(options)) is not None and batch not in origins:
                origins[batch] = origins[job_id]
                parents.append(batch)
        level = {}
        cancelled: dict[bytes, CancelledJob] = {}
        for parent, job_id, task, options, is_cancelled in tx.each("dependents_of", _params("parent_id", parents)):
            if job_id in origins:
                continue
            origins[job_id] = origins[parent]
            if is_cancelled:
                cancelled[job_id] = CancelledJob(job_id, task, options, origins[parent], [])
            else:
                level[job_id] = options
        for job_id, *edge in tx.each("dependent_edges", _params("job_id", cancelled)) if cancelled else ():
            cancelled[job_id].edges.append(ClosedEdge(*edge))
        for job in cancelled.values():
            if job.was_skipped:
                skipped[job.id] = job
                level[job.id] = job.options
    return skipped


def _params(name: str, ids: Iterable[bytes]) -> list[dict[str, bytes]]:
    return [{name: each} for each in sorted(ids)]
