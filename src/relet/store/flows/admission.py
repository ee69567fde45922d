"""Let a running flow enqueue its child jobs even though the queue is closed. This module does no I/O.

A queue that was closed by `max_backlog` or for a drain waits for its flows to finish, and a flow waits for its child
jobs. The flow's own queue, and the queues of the flows that wait for it, therefore stay open to the flow.
"""

from __future__ import annotations

from relet.job.budget import is_by_budget
from relet.job.job import options_of
from relet.store.db.script import SqlScript, SqlStep


def admits_flow(queue: str, closed_by: str, flow_id: bytes) -> SqlScript[bool]:
    """Return whether this flow may enqueue jobs into a closed queue."""
    if is_by_budget(closed_by):  # A budget reopens its queues when its window ends, whether or not they are empty.
        return False
    while rows := (yield SqlStep("flow_queue", [{"job_id": flow_id}], fetch=True)):
        ((own_queue, options),) = rows
        if own_queue == queue:
            return True
        if (parent := options_of(options).flow) is None:
            break
        flow_id = bytes.fromhex(parent)
    return False
