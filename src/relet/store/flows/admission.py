"""Let a running flow enqueue its child jobs even if the queue is closed to new jobs.

A queue that is being drained, or is over its `max_backlog`, is waiting for its jobs to finish. But a flow cannot finish
without its child jobs, so refusing them would be a deadlock. A flow may therefore still enqueue into its own queue, and
into the queues of its parent flows. This module does no I/O.
"""

from __future__ import annotations

from relet.job.job import options_of
from relet.rules.costs.budget import is_by_budget
from relet.store.db.db_connection import SqlScript, SqlStep


def admits_flow(queue: str, closed_by: str, flow_id: bytes) -> SqlScript[bool]:
    """Return whether a flow may still add child jobs to a queue that is closed to new jobs.

    It may if the flow or one of its ancestor flows is in that queue, unless a spending budget has closed the queue.
    """
    # If a used-up spending budget has closed the queue, make the flow wait, because the queue reopens by itself.
    if is_by_budget(closed_by):
        return False
    while rows := (yield SqlStep("flow_queue", [{"job_id": flow_id}], fetch=True)):
        ((own_queue, options),) = rows
        if own_queue == queue:
            return True
        if (parent := options_of(options).flow) is None:
            break
        flow_id = bytes.fromhex(parent)
    return False
