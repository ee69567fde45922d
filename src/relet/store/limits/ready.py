"""The last step of the next jobs in line, of order keys and of keyed limits alike. A script without I/O, for SQLite: on
PostgreSQL the statement that finds them makes them ready."""

from __future__ import annotations

from collections.abc import Sequence

from relet.store.engine.script import Step, Steps


def make_ready(job_ids: Sequence[bytes]) -> Steps[None]:
    """waiting -> ready, in this order, for jobs that nothing can hold back."""
    ((last,),) = yield Step("seq_reserve", [{"count": len(job_ids)}], fetch=True)
    placed = [{"job_id": job_id, "seq": seq} for seq, job_id in enumerate(job_ids, last - len(job_ids) + 1)]
    yield Step("order_ready", placed)
    yield Step("free_waiting", placed)
