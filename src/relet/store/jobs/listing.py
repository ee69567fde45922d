"""Queries for jobs in any state, for their history, and for jobs that run one at a time because of an order key."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from relet.job.state import State
from relet.runtime.clock import MINUTE
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Row, Tx
from relet.store.db.script import run_script
from relet.store.jobs.idempotency_keys import read_aliases
from relet.store.port.adapters import Relative, counter_key, related_key
from relet.store.port.order import LineRow
from relet.store.port.page import (
    ANY_TEXT,
    ANY_TIME,
    FIRST_ID,
    LAST_ID,
    SearchResult,
    like_pattern,
    mention_pattern,
    page_size,
)
from relet.store.port.rows import AttemptRow, JobFilter, JobRow, LeaseRow
from relet.store.port.values import JobUsage, LogLine

MAX_ATTEMPT_ROWS = 1_000
CHUNK_SEARCH_LINES = 5_000
"""How many log lines on either side of a job are searched for the record of its chunk."""
MAX_CHUNKS_READ = 200
CLOCK_DIFFERENCE_US = MINUTE
"""How far a worker's clock, which dates the record of a chunk, may differ from the store's."""
MAX_USAGE_ROWS = 10_000
ORDER_KEY_COUNT_CAP = 10_000
ANY_STATE = "any"


class JobReading(StoreMethods):
    """Read-only queries for jobs and their attempts, logs and usage."""

    def job(self, job_id: bytes) -> JobRow | None:
        # Read inside a transaction, because beginning one checks that the server is still the primary.
        # After a failover, the old primary would answer a query outside a transaction with outdated data.
        with self._db.read() as tx:
            return read_job(tx, job_id)

    def job_by_alias(self, alias: bytes) -> JobRow | None:
        with self._db.read() as tx:
            job_id = run_script(tx, read_aliases([alias])).get(alias)
            return None if job_id is None else read_job(tx, job_id)

    def jobs_by_external_id(self, external_id: str, limit: int = 1000) -> list[bytes]:
        return [job_id for (job_id,) in self._read_rows("jobs_by_external_id", external=external_id, limit=limit)]

    def jobs_related_to(self, external_id: str, limit: int) -> list[bytes]:
        rows = self._read_rows("adapter_fields", key=related_key(external_id), limit=limit)
        return [bytes.fromhex(field) for (field,) in rows]

    def relatives(self, ids: Sequence[bytes]) -> list[Relative]:
        with self._db.single_read() as tx:
            return [Relative(*row) for row in tx.each("relative_state", [{"job_id": each} for each in sorted(ids)])]

    def dead_ids_from(self, least: bytes, limit: int) -> list[bytes]:
        return [job_id for (job_id,) in self._read_rows("dead_ids_from", least=least, limit=limit)]

    def count_fields(self, key: str) -> int:
        return sum(self._read_rows("adapter_value_count", key=key, counter=counter_key(key))[0])

    def ended_among(self, ids: Sequence[bytes]) -> set[bytes]:
        with self._db.single_read() as tx:
            return {job_id for (job_id,) in tx.each("awaited_ended", [{"job_id": job_id} for job_id in ids])}

    def jobs(self, wanted: JobFilter) -> list[JobRow]:
        if wanted.stuck_us is not None and wanted.state not in (None, State.RUNNING):
            return []
        page = [job_row(row) for row in self._read_rows("insight_jobs", **_conditions(wanted))]
        return sorted(page, key=lambda job: job.id, reverse=True)

    def window(self, before: bytes | None, count: int, state: State | None = None) -> bytes | None:
        rows = self._read_rows("insight_window", before=before or LAST_ID, n=count, state=str(state or ANY_STATE))
        return rows[0][0] if rows else None

    def job_ids_ending(self, digits: str, least: bytes | None, before: bytes | None) -> list[bytes]:
        bounds = {"least": least or bytes(16), "before": before or LAST_ID}
        return [row[0] for row in self._read_rows("insight_ids_ending", text_like=f"%{digits}", **bounds)]

    def unused_features(self) -> frozenset[str]:
        return frozenset(name for (name,) in self._read_rows("unused_features"))

    def standby_undos(self, cap: int) -> int:
        return int(self._read_rows("count_standby_undos", cap=cap)[0][0])

    def search(self, text: str, before: bytes | None = None, window: int = 1_000) -> SearchResult:
        rows = self._read_rows(
            "insight_search", error_like=like_pattern(text), before=before or LAST_ID, limit=page_size(window)
        )
        ids = tuple(job_id for job_id, _, matches in rows if matches)
        if not rows:
            return SearchResult(ids, None, None, 0)
        last, last_at, _ = rows[-1]
        return SearchResult(ids, last if len(rows) == page_size(window) else None, int(last_at), len(rows))

    def attempts(self, job_id: bytes) -> list[AttemptRow]:
        rows = self._read_rows("insight_attempts", job_id=job_id, limit=MAX_ATTEMPT_ROWS)
        return [AttemptRow(*row) for row in reversed(rows)]

    def logs(self, job_id: bytes, after: tuple[int, int], limit: int) -> list[LogLine]:
        rows = self._read_rows("insight_logs", job_id=job_id, epoch=after[0], n=after[1], limit=page_size(limit))
        return [LogLine(*row) for row in rows]

    def chunk_of(self, job_id: bytes, task: str, started_at: int, ended_at: int) -> list[bytes]:
        with self._db.read() as tx:
            records = tx.all("insight_chunks", job_id=job_id, task=task, cap=CHUNK_SEARCH_LINES)
            # Read the calls during the run first, the latest first. The half of a failed call has the higher `n`.
            ranked = sorted(
                (max(0, started_at - at, at - ended_at), -at, -n, owner, epoch) for owner, epoch, n, at in records
            )
            for distance_us, _, size, owner, epoch in ranked[:MAX_CHUNKS_READ]:
                if distance_us > CLOCK_DIFFERENCE_US:
                    break
                for (fields,) in tx.all("insight_chunk", job_id=owner, epoch=epoch, n=-size):
                    if job_id.hex() in fields:
                        return [bytes.fromhex(item) for item in json.loads(fields)["chunk"]]
        return []

    def usage(self, job_id: bytes, after: tuple[int, int] = (0, -1)) -> list[JobUsage]:
        rows = self._read_rows("insight_usage", job_id=job_id, epoch=after[0], n=after[1], limit=MAX_USAGE_ROWS)
        return [JobUsage(*row) for row in rows]

    def leases(self, limit: int = 1000) -> list[LeaseRow]:
        return [_lease_row(row) for row in self._read_rows("insight_leases", limit=page_size(limit))]


def read_job(tx: Tx, job_id: bytes) -> JobRow | None:
    """Read one job inside an open transaction. Returns None if it does not exist."""
    rows = tx.all("insight_job", job_id=job_id)
    return job_row(rows[0]) if rows else None


def _conditions(wanted: JobFilter) -> dict[str, Any]:
    stuck = wanted.stuck_us is not None
    return {
        "state": State.RUNNING.value if stuck else wanted.state.value if wanted.state else ANY_STATE,
        "task": wanted.task or ANY_TEXT,
        "queue": wanted.queue or ANY_TEXT,
        "worker": wanted.worker or ANY_TEXT,
        "created_after": ANY_TIME if wanted.created_after is None else wanted.created_after,
        "created_before": ANY_TIME if wanted.created_before is None else wanted.created_before,
        "stuck_us": wanted.stuck_us if wanted.stuck_us is not None else -1,
        "resolved": -1 if wanted.resolved is None else int(wanted.resolved),
        "text_like": mention_pattern(wanted.mentions),
        "before": wanted.before or LAST_ID,
        "least": wanted.least or FIRST_ID,
        "limit": page_size(wanted.limit),
    }


def job_row(row: Row) -> JobRow:
    """Build a `JobRow` from a query result with the standard job columns, which the SQL fragment `job_rows` selects."""
    job = JobRow(*row)
    return job._replace(state=State(job.state))


def _lease_row(row: Row) -> LeaseRow:
    lease = LeaseRow(*row)
    return lease._replace(expired=bool(lease.expired))


class OrderReading(StoreMethods):
    """Read-only queries for order keys, whose jobs run one at a time. See `relet.store.port.order.OrderInsights`."""

    def lines(self, after: str = "", limit: int = 50, *, blocked: bool = False) -> list[LineRow]:
        with self._db.read() as tx:
            keys = tx.all("insight_lines_blocked" if blocked else "insight_lines", after=after, limit=page_size(limit))
            return [line for (key,) in keys if (line := line_row(tx, key))]

    def line(self, key: str, limit: int = 50) -> tuple[LineRow, list[JobRow]] | None:
        with self._db.read() as tx:
            line = line_row(tx, key)
            behind = tx.all("insight_line_jobs", key=key, limit=page_size(limit))
            return line and (line, [job for (job_id,) in behind if (job := read_job(tx, job_id))])


def line_row(tx: Tx, key: str) -> LineRow | None:
    """Return the status of the jobs that were enqueued with `order=key`, which run one at a time.

    The result has the job at the front and the number of jobs behind it. It is None if no job is at the front.
    """
    for job_id, waiting in tx.all("insight_line", key=key, cap=ORDER_KEY_COUNT_CAP):
        if head := read_job(tx, job_id):
            return LineRow(key, head, int(waiting))
    return None
