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
    """Return the job that this new flow must wait for because it rolls back a flow with the same unique key, if any.

    An undo job that itself waits for the new flow (for example by an order key) is ignored, to avoid a deadlock.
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
    """Return a job that blocks the rollback of a dead flow by holding the same unique key, or None.

    A job that waits for the flow or its rollback (for example by an order key) cannot start, so it is ignored.
    """
    # Briefly take the unique key, so that a concurrent enqueue waits for the commit and sees the undo job.
    yield SqlStep("retry_unique", [{"task": task, "key": key, "job_id": flow_id}], fetch=True)
    yield SqlStep("cancel_unique", [{"job_id": flow_id}])
    for other, _ in (yield SqlStep("unique_runs", [key_range(task, key)], fetch=True)):
        if not ((yield from waits_for([other], flow_id)) or (yield from waits_for([other], undo_id))):
            return other
    other_undo = yield from undo_holding(task, key)
    return None if other_undo == undo_id else other_undo


def rival_of_retry(job_id: bytes, task: str, key: str) -> SqlScript[bytes | None]:
    """Return the job whose unique key blocks the retry of this dead job, or None.

    A dead flow can be blocked by a job that rolls back another flow. A dead undo job can be blocked by a flow.
    """
    if task.endswith(UNDO_SUFFIX):
        for (flow_id,) in (yield SqlStep("undo_of_flow", [{"job_id": job_id}], fetch=True)):
            return (yield from rival_of_undo(flow_id, job_id, task.removesuffix(UNDO_SUFFIX), key))
    return (yield from undo_holding(task, key))


def unfinished_descendant(flow_id: bytes, undo_id: bytes) -> SqlScript[bytes | None]:
    """Return an unfinished child job of this flow, or an unfinished job that rolls back one of its descendants.

    The flow's keys stay taken until all such jobs have ended. A job that waits for the flow's own undo job
    `undo_id` is ignored, because it cannot end first.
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
