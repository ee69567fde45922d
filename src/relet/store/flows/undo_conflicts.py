"""Keep a flow from running while another flow with the same unique key is being rolled back.

`relet.store.dependencies.undo_keys` describes how the undo job gets the key. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Sequence

from relet.job.job import options_of
from relet.job.steps import UNDO_SUFFIX
from relet.store.db.script import SqlScript, SqlStep
from relet.store.dependencies.next_runs import key_range
from relet.store.dependencies.waits import waits_for


def undo_holding(task: str, key: str) -> SqlScript[bytes | None]:
    """Return the job that is still rolling back a flow with this task and unique key, if any."""
    rows = yield SqlStep("undo_with_key", [{"task": task + UNDO_SUFFIX, "key": key}], fetch=True)
    return rows[0][0] if rows else None


def undo_ahead_of(flow_id: bytes, task: str, key: str) -> SqlScript[bytes | None]:
    """Return the job that is rolling back an earlier flow with the same unique key, or None.

    The new flow `flow_id` must wait for that job. None is also returned if the job is itself waiting for the new flow,
    for example because they must run in order. Waiting would then be a deadlock.
    """
    undo_id = yield from undo_holding(task, key)
    return None if undo_id is None or (yield from waits_for([undo_id], flow_id)) else undo_id


def wait_for_undos(flow_ids: Sequence[bytes]) -> SqlScript[None]:
    """Make these new flows wait until earlier flows with the same unique keys have been rolled back.

    The new flows must just have moved from `running` to `scheduled`.
    """
    for flow_id, task, options in (yield SqlStep("flow_unique_key", [{"job_id": job} for job in flow_ids], fetch=True)):
        if undo_id := (yield from undo_ahead_of(flow_id, task, options_of(options).unique or "")):
            row = {"job_id": flow_id, "child_id": flow_id, "parent_id": undo_id, "run_at": None}
            yield SqlStep("recall_scheduled", [row])
            yield SqlStep("cancel_scheduled", [row])
            if (yield SqlStep("next_run_edge", [row], fetch=True)):
                yield SqlStep("next_run_count", [row])
            yield SqlStep("resolve_again", [row])


def rival_of_undo(flow_id: bytes, undo_id: bytes, task: str, key: str) -> SqlScript[bytes | None]:
    """Return the job that prevents a dead flow from being rolled back now, or None.

    That is any other job that has the flow's unique key, because it may work on the same data. A job that is waiting
    for the flow or for its rollback job `undo_id` does not count, because it cannot start first.
    """
    # Take the unique key and release it again, in order to lock it. A concurrent enqueue with that key then waits for
    # this commit, and so sees the rollback job.
    yield SqlStep("retry_unique", [{"task": task, "key": key, "job_id": flow_id}], fetch=True)
    yield SqlStep("cancel_unique", [{"job_id": flow_id}])
    for other, _ in (yield SqlStep("unique_runs", [key_range(task, key)], fetch=True)):
        if not ((yield from waits_for([other], flow_id)) or (yield from waits_for([other], undo_id))):
            return other
    other_undo = yield from undo_holding(task, key)
    return None if other_undo == undo_id else other_undo


def rival_of_retry(job_id: bytes, task: str, key: str) -> SqlScript[bytes | None]:
    """Return the job that prevents the retry of this dead job because they have the same unique key, or None.

    This covers conflicts between flows and rollback jobs. A flow cannot be retried while another flow with its key is
    being rolled back. A rollback job cannot be retried while another flow has the key.
    """
    if task.endswith(UNDO_SUFFIX):
        for (flow_id,) in (yield SqlStep("undo_of_flow", [{"job_id": job_id}], fetch=True)):
            return (yield from rival_of_undo(flow_id, job_id, task.removesuffix(UNDO_SUFFIX), key))
    return (yield from undo_holding(task, key))


def unfinished_descendant(flow_id: bytes, undo_id: bytes) -> SqlScript[bytes | None]:
    """Return a job that still works on behalf of this flow, or None.

    That is an unfinished child job, or an unfinished rollback of a child flow at any depth. The flow's unique key and
    order key stay taken until all such jobs have ended. Jobs that wait for the flow's own rollback job `undo_id` are
    ignored, because they cannot end before it.
    """
    flows = [flow_id]
    while flows:
        rows = yield SqlStep("undo_unfinished_children", [{"job_id": flow} for flow in flows], fetch=True)
        for child, child_is_open, child_undo, undo_is_open in rows:
            job_id = child if child_is_open else child_undo if undo_is_open else None
            if job_id is not None and not (yield from waits_for([job_id], undo_id)):
                return job_id
        flows = [child for child, _, child_undo, _ in rows if child_undo is not None]
    return None
