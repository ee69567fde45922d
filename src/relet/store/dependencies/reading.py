"""Read the dependencies between jobs for display: parents, children and batches."""

from __future__ import annotations

from collections.abc import Sequence

from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Row, Tx
from relet.store.dependencies.skipped import find_skipped
from relet.store.port.dependencies import BatchRow, EdgeRow, ParentRow
from relet.store.port.page import ANY_TEXT, FIRST_ID, LAST_ID, page_size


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
    """Return a job's dependencies on its parents, within an open transaction."""
    return [_edge_row(row) for row in tx.all("insight_parents", job_id=job_id, limit=page_size(limit))]


def edges_of(tx: Tx, job_id: bytes) -> tuple[int, int]:
    """Return how many jobs or batches a job depends on, and how many of them it is still waiting for."""
    total, still_open = tx.all("insight_edges", job_id=job_id)[0]
    return int(total), int(still_open)


def _edge_row(row: Row) -> EdgeRow:
    edge = EdgeRow(*row)
    return edge._replace(hold=bool(edge.hold), is_batch=bool(edge.is_batch))
