"""Find and end deadlocks between a flow and its child jobs.

A flow waits for its child jobs. If a child job also waits for the flow, neither can finish, so Relet refuses to enqueue
such a child job.

On PostgreSQL, a concurrent enqueue can defeat that check:

1. Another transaction enqueues job X, which waits for the flow. It has not committed yet.
2. The flow enqueues a child job with the same order key as X. The check cannot see X, so it finds no cycle.
3. Both commit, and X is first in line. The child waits for X, X for the flow, and the flow for the child.

Preventing this would require enqueues to wait for each other. Instead, background maintenance finds these deadlocks
afterwards, and cancels the child job. The flow gets an error, as if the enqueue had been refused.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from operator import attrgetter
from typing import NamedTuple

from relet.runtime.clock import jitter
from relet.store.db.contention import StoreMethods
from relet.store.db.db_connection import Tx
from relet.store.db.script import SqlScript, run_script
from relet.store.dependencies.waits import waits_for, waits_for_any
from relet.store.jobs.control import find_and_cancel
from relet.store.port.isolation import Selection
from relet.store.port.values import VerifyResult

MAX_SEARCHES = 24
"""The most searches for deadlocks in one call. Without a limit, a long chain of flows would take quadratic time."""
MAX_CYCLE_LENGTH = 20
"""How far deadlock detection follows a chain such as "job A waits for B, which waits for C".

All jobs with the same order key count as one job in the chain.
"""

_REASON = "it waited for its own flow, through its parents, its order key or its unique key, so neither could finish"


class _WaitingChild(NamedTuple):
    job_id: bytes
    flow_id: bytes


class DeadlockMethods(StoreMethods):
    """The store method that cancels a flow's child job if the flow and the child wait for each other."""

    def cancel_deadlocked_children(self, after: bytes, limit: int) -> VerifyResult:
        """Break deadlocks in which a flow's child job depends on that same flow, by cancelling the child.

        One call checks the next `limit` waiting jobs after the id `after`.
        """
        with self._db.read() as tx:
            page = tx.all("repair_waiting_page", past=after, limit=limit)
            if not page:
                return VerifyResult((), None)
            last: bytes = page[0][0]
            children = [_WaitingChild(*row) for row in tx.all("waits_blocked_children", past=after, least=last)]
            deadlocked = run_script(tx, _find_deadlocked(children))
        batches = self._write_batch("deadlocked child jobs", partial(_cancel, deadlocked)) if deadlocked else []
        return VerifyResult(tuple(job_id for batch in batches for job_id in batch), last)


def _find_deadlocked(children: Sequence[_WaitingChild]) -> SqlScript[list[_WaitingChild]]:
    """Return the child jobs that are deadlocked: the flow waits for the child, and the child waits for the flow.

    Deadlocks are rare, so this first checks all jobs at once, and bisects the list only if it finds a possible
    deadlock. It gives up after `MAX_SEARCHES` checks, and may therefore miss some jobs. The list is shuffled to give
    those jobs a chance in the next call.
    """
    deadlocked: list[_WaitingChild] = []
    groups = [sorted(children, key=lambda _child: jitter().random())]
    for _ in range(MAX_SEARCHES):
        if not groups:
            break
        group = groups.pop()
        flows = {child.flow_id for child in group}
        if (yield from waits_for_any([child.job_id for child in group], flows, MAX_CYCLE_LENGTH)):
            if len(group) == 1:
                deadlocked += group
            else:
                groups += [group[::2], group[1::2]]
    return sorted(deadlocked)


def _cancel(children: Sequence[_WaitingChild], tx: Tx, selection: Selection) -> list[bytes]:
    """Cancel the child jobs that are deadlocked with their parent flow, and return their ids.

    Each job is checked again just before it is cancelled, because an earlier cancellation may have ended its deadlock.
    """
    tx.all("waits_lock")
    cancelled: list[bytes] = []
    for job_id, flow_id in selection.take(children, "job", attrgetter("job_id")):
        if run_script(tx, waits_for([job_id], flow_id)):
            tx.run("cancel_request", job_id=job_id, reason=_REASON, by="relet", grace_us=0)
            find_and_cancel(tx, [job_id])
            cancelled.append(job_id)
    return cancelled
