"""Lines, as people see them."""

from __future__ import annotations

from uuid import UUID

from relet.job.why.ordered import OrderPlace
from relet.store.engine.link import Link, Tx
from relet.store.jobs.listing import find
from relet.store.port.order import LineRow
from relet.store.port.page import page_size
from relet.store.port.rows import JobRow

COUNTED = 10_000


class OrderReading:
    """See `relet.store.port.order.OrderInsights`."""

    _link: Link

    def lines(self, after: str = "", limit: int = 50, *, blocked: bool = False) -> list[LineRow]:
        with self._link.read() as tx:
            keys = tx.all("insight_lines_blocked" if blocked else "insight_lines", after=after, limit=page_size(limit))
            return [line for (key,) in keys if (line := _line(tx, key))]

    def line(self, key: str, limit: int = 50) -> tuple[LineRow, list[JobRow]] | None:
        with self._link.read() as tx:
            line = _line(tx, key)
            behind = tx.all("insight_line_jobs", key=key, limit=page_size(limit))
            return line and (line, [job for (job_id,) in behind if (job := find(tx, job_id))])


def place_in_line(tx: Tx, job_id: bytes) -> OrderPlace | None:
    """Where a job stands in its line; None: in none."""
    for (key,) in tx.all("insight_line_of", job_id=job_id):
        return OrderPlace(key, is_head=True, others=int(tx.all("insight_line", key=key, cap=COUNTED)[0][1]))
    for key, before in tx.all("why_order", job_id=job_id, cap=COUNTED):
        line = _line(tx, key)
        head = line and (UUID(bytes=line.head.id), line.head.task, line.head.state)
        return OrderPlace(key, is_head=False, others=int(before), head=head)
    return None


def _line(tx: Tx, key: str) -> LineRow | None:
    for job_id, waiting in tx.all("insight_line", key=key, cap=COUNTED):
        if head := find(tx, job_id):
            return LineRow(key, head, int(waiting))
    return None
