"""Find the jobs that were skipped, which means cancelled because a dependency failed.

A job's rows in `edge` tell why it was cancelled. A skip stores the parent's outcome there, whereas any other
cancellation closes the open dependencies as "moot".
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

from relet.job.dependencies import satisfied
from relet.job.job import options_of
from relet.job.unique_conflict import POSITIONS_PER_CALL
from relet.store.db.db_connection import Tx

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
    batch = options_of(options).batch
    return None if batch is None else bytes.fromhex(batch)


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
